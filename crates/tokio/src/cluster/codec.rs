//! The conversion between an application's types and payloads.

use bytes::Bytes;

use super::CodecError;

/// The types that the replicas of a [`Cluster`](super::Cluster) exchange, and their encoding.
///
/// Use [`Raw`] for bytes or `Postcard` for serde types, or implement this trait for another format. An error
/// affects only the payload that caused it. The decoders get bytes from a peer, so they must not panic.
#[expect(clippy::missing_errors_doc, reason = "each codec defines its own errors")]
pub trait Codec: 'static {
    /// A one-way message.
    type Message;
    /// A request.
    type Request;
    /// The reply to a request, or one part of a streamed reply.
    type Reply;

    /// Encodes a message.
    fn encode_message(message: &Self::Message) -> Result<Bytes, CodecError>;
    /// Decodes a message.
    fn decode_message(payload: Bytes) -> Result<Self::Message, CodecError>;
    /// Encodes a request.
    fn encode_request(request: &Self::Request) -> Result<Bytes, CodecError>;
    /// Decodes a request.
    fn decode_request(payload: Bytes) -> Result<Self::Request, CodecError>;
    /// Encodes a reply.
    fn encode_reply(reply: &Self::Reply) -> Result<Bytes, CodecError>;
    /// Decodes a reply.
    fn decode_reply(payload: Bytes) -> Result<Self::Reply, CodecError>;
}

/// The codec whose messages, requests and replies are [`Bytes`].
///
/// Small payloads that arrive together share a buffer of up to 64 KiB. Copy one that you keep for long.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Raw;

impl Codec for Raw {
    type Message = Bytes;
    type Request = Bytes;
    type Reply = Bytes;

    #[inline]
    fn encode_message(message: &Bytes) -> Result<Bytes, CodecError> {
        Ok(message.clone())
    }

    #[inline]
    fn decode_message(payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }

    fn encode_request(request: &Bytes) -> Result<Bytes, CodecError> {
        Ok(request.clone())
    }

    fn decode_request(payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }

    fn encode_reply(reply: &Bytes) -> Result<Bytes, CodecError> {
        Ok(reply.clone())
    }

    fn decode_reply(payload: Bytes) -> Result<Bytes, CodecError> {
        Ok(payload)
    }
}

#[cfg(feature = "postcard")]
pub use self::serde_codec::Postcard;

#[cfg(feature = "postcard")]
mod serde_codec {
    use std::marker::PhantomData;

    use serde::Serialize;
    use serde::de::DeserializeOwned;

    use super::{Bytes, Codec, CodecError};

    /// The codec for serde types, in the compact [postcard](https://docs.rs/postcard) format.
    ///
    /// postcard identifies fields and variants by position. To stay compatible with running replicas, add
    /// variants only at the end and leave existing ones unchanged. Avoid recursive types: postcard does not limit
    /// the depth, so a faulty peer could overflow the stack.
    #[derive(Debug)]
    pub struct Postcard<Message, Request = (), Reply = ()>(PhantomData<(Message, Request, Reply)>);

    fn encode(value: &impl Serialize) -> Result<Bytes, CodecError> {
        postcard::to_stdvec(value).map(Bytes::from).map_err(CodecError::new)
    }

    fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, CodecError> {
        postcard::from_bytes(payload).map_err(CodecError::new)
    }

    impl<Message, Request, Reply> Codec for Postcard<Message, Request, Reply>
    where
        Message: Serialize + DeserializeOwned + 'static,
        Request: Serialize + DeserializeOwned + 'static,
        Reply: Serialize + DeserializeOwned + 'static,
    {
        type Message = Message;
        type Request = Request;
        type Reply = Reply;

        fn encode_message(message: &Message) -> Result<Bytes, CodecError> {
            encode(message)
        }

        fn decode_message(payload: Bytes) -> Result<Message, CodecError> {
            decode(&payload)
        }

        fn encode_request(request: &Request) -> Result<Bytes, CodecError> {
            encode(request)
        }

        fn decode_request(payload: Bytes) -> Result<Request, CodecError> {
            decode(&payload)
        }

        fn encode_reply(reply: &Reply) -> Result<Bytes, CodecError> {
            encode(reply)
        }

        fn decode_reply(payload: Bytes) -> Result<Reply, CodecError> {
            decode(&payload)
        }
    }
}
