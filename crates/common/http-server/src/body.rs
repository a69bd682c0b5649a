//! Response bodies, either buffered or streamed in chunks.

use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// The maximum number of chunks queued for a slow client.
pub(crate) const MAX_QUEUED_CHUNKS: usize = 4;

/// A response body.
pub enum Body {
    /// A body that is fully buffered in memory. The buffer is left empty once it has been sent.
    Full(Bytes),
    /// A stream of chunks, which ends when the sender is dropped.
    Streamed(mpsc::Receiver<Bytes>),
}

/// The sending half of a streamed body. Sending waits for a slow client and fails once the client has disconnected.
pub type BodySender = mpsc::Sender<Bytes>;

impl Body {
    /// Creates a streamed body and its sender.
    #[must_use]
    pub fn streamed() -> (BodySender, Body) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
        (sender, Body::Streamed(receiver))
    }
}

impl From<String> for Body {
    fn from(text: String) -> Body {
        Body::Full(Bytes::from(text))
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Body::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Body::Streamed(chunks) => chunks
                .poll_recv(context)
                .map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Streamed(_) => SizeHint::default(),
        }
    }
}
