//! Response bodies, either buffered or streamed in chunks.

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The maximum number of chunks queued for a slow client.
pub(crate) const PIECES_MAX: usize = 4;

/// A response body.
pub enum Body {
    /// A complete body. It is empty once sent.
    Whole(Bytes),
    /// A stream of chunks, which ends when the sender is dropped.
    Pieces(mpsc::Receiver<Bytes>),
}

/// The sending half of a streamed body. Sending waits for a slow client and fails once the client has disconnected.
pub type Sender = mpsc::Sender<Bytes>;

impl Body {
    /// Creates a streamed body and its sender.
    #[must_use]
    pub fn in_pieces() -> (Sender, Body) {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        (sender, Body::Pieces(receiver))
    }

    /// Creates a body from static text.
    #[must_use]
    pub fn from_static(text: &'static str) -> Body {
        Body::Whole(Bytes::from_static(text.as_bytes()))
    }
}

impl From<String> for Body {
    fn from(text: String) -> Body {
        Body::Whole(Bytes::from(text))
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Body::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Whole(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Body::Pieces(pieces) => pieces.poll_recv(context).map(|piece| piece.map(|piece| Ok(Frame::data(piece)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Pieces(_) => SizeHint::default(),
        }
    }
}
