//! A channel that sends through [`PeerTransport`] instead of a socket, so that a client can run in the simulator.

use super::response_buffer::SIZE_BYTES;
use super::task::{CompletionSender, ConnectionState, SendCommand};
use crate::body::{EncodedBody, ResponseBody};
use crate::peer_transport::{PeerAddress, PeerError, PeerRequest, PeerTransport};
use crate::progress::ProgressCallback;
use protocol::wire::{Reader, Writer};
use protocol::{ApiKey, frame};
use std::sync::Arc;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Duration, Instant};

/// Relays requests until the last clone of the channel is dropped.
pub(super) async fn relay_requests(
    mut commands: mpsc::Receiver<SendCommand>,
    peers: Arc<dyn PeerTransport>,
    to: PeerAddress,
    state: Arc<ConnectionState>,
    timeout: Duration,
) {
    // The transport may report progress from outside the runtime, where the simulated clock cannot be read.
    let progress = Arc::new(Notify::new());
    let reported = Arc::clone(&progress);
    let on_progress = ProgressCallback::new(move || reported.notify_one());

    loop {
        let command = tokio::select! {
            biased;
            () = progress.notified() => {
                state.record_progress(Instant::now());
                continue;
            }
            command = commands.recv() => command,
        };
        let Some(command) = command else {
            return;
        };

        let request = to_peer_request(&command.frame, timeout, &on_progress);
        let pending = RelayedRequest {
            key: request.key,
            version: request.version,
            correlation_id: command.correlation_id,
            completion: command.completion,
            state: Arc::clone(&state),
        };
        peers.send(
            &to,
            request,
            Box::new(|response| pending.complete(response)),
        );
    }
}

/// Splits a request frame, which starts with its size, into its API, version and body.
fn to_peer_request(frame: &[u8], timeout: Duration, on_progress: &ProgressCallback) -> PeerRequest {
    let mut reader = Reader::new(&frame[SIZE_BYTES..]);
    let header = frame::decode_request_header(&mut reader)
        .expect("a channel always writes complete request headers");
    let key = ApiKey::from_code(header.key).expect("a channel only sends known API keys");
    let body = frame[frame.len() - reader.remaining()..].to_vec();

    PeerRequest {
        key,
        version: header.version,
        body,
        timeout,
        on_progress: Some(on_progress.clone()),
    }
}

/// A request that awaits its response from the transport.
struct RelayedRequest {
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    completion: CompletionSender,
    state: Arc<ConnectionState>,
}

impl RelayedRequest {
    /// Passes the response to the caller as a frame, or closes the channel if the request failed.
    fn complete(self, response: Result<ResponseBody, PeerError>) {
        let body = match response {
            Ok(body) => body,
            Err(error) => {
                // Ignore the error if a close reason is already set, so that the first reason is kept.
                let _ = self.state.close_reason.set(Arc::from(error.to_string()));
                return;
            }
        };

        match self.completion {
            CompletionSender::OnResponse(reply, _) => {
                let mut writer = Writer::default();
                frame::encode_response(
                    self.correlation_id,
                    self.key,
                    self.version,
                    &EncodedBody(&body),
                    &mut writer,
                )
                .expect("a received response fits in a frame");

                // Ignore a send error, because the caller may have timed out and dropped the receiver.
                let _ = reply.send(writer.buf);
            }
            CompletionSender::OnWrite(written) => drop(written.send(())),
        }
    }
}
