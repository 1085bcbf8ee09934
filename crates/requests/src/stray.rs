use thiserror::Error;

/// The reason why a frame matches no request or stream. Frames can be late, so this is no reason to close the
/// link.
#[derive(Error, Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Stray {
    /// The stream has ended, or the request was cancelled, has failed or was already answered.
    #[error("the frame refers to a request or stream that has ended")]
    Late,
    /// The frame is for another table. After a hot upgrade it may be for the previous process; pass it to
    /// [`Requests::disown`](crate::Requests::disown) then.
    #[error("the frame refers to no request of this process")]
    Foreign,
    /// The request was sent on another link.
    #[error("the frame refers to a request that was sent on another link")]
    WrongLink,
    /// The frame has the wrong command or an invalid mark.
    #[error("the frame is not a valid request or reply")]
    Malformed,
}
