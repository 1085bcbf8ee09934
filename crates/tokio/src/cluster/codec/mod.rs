//! The conversion between an application's types and payloads.

use bytes::Bytes;

use super::CodecError;

/// The types that the replicas of a [`Cluster`](super::Cluster) exchange, and their encoding.
///
/// Use [`Raw`] for bytes, `Cbor` or `Postcard` for serde types, or implement this trait for another format.
/// An error affects only the payload that caused it. The decoders get bytes from a peer, so they must not
/// panic.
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
/// Payloads of up to 4 KiB that arrive together share a buffer of about 64 KiB. Copy one that you keep for
/// long. The link reuses the buffers of payloads up to about 1 MiB, so converting one to a `Vec` or a
/// `BytesMut` copies it.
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

/// Implements [`Codec`] for a type with three serde parameters, through the module's `encode` and `decode`.
#[cfg(any(feature = "cbor", feature = "postcard"))]
macro_rules! serde_codec {
    ($name:ident) => {
        impl<Message, Request, Reply> super::Codec for $name<Message, Request, Reply>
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
    };
}

#[cfg(feature = "cbor")]
mod cbor;
#[cfg(feature = "postcard")]
mod postcard;
#[cfg(any(feature = "cbor", feature = "postcard"))]
mod scratch;

#[cfg(feature = "cbor")]
pub use self::cbor::Cbor;
#[cfg(feature = "postcard")]
pub use self::postcard::Postcard;
