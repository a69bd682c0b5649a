//! The body of an answer: all of it at once, or piece by piece.

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// Pieces that wait for a slow reader.
pub(crate) const PIECES_MAX: usize = 4;

/// A body that is sent.
pub enum Body {
    /// The whole; nothing once it is sent.
    Whole(Bytes),
    /// Pieces, until the sender is dropped.
    Pieces(mpsc::Receiver<Bytes>),
}

/// The other end of a body in pieces. Sending waits for a slow reader, and fails once it is gone.
pub type Sender = mpsc::Sender<Bytes>;

impl Body {
    /// A body whose pieces are still to come.
    #[must_use]
    pub fn in_pieces() -> (Sender, Body) {
        let (sender, receiver) = mpsc::channel(PIECES_MAX);
        (sender, Body::Pieces(receiver))
    }

    /// Text that is a part of the program.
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
