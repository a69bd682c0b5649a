//! Ends the HTTP requests of a login whose password has changed, or whose user or token no longer exists.
//!
//! The brokers keep such a user's connections open, so a streamed response could otherwise continue forever. The check
//! runs in its own task, because a response body is polled only as often as its client reads.

use super::login_gate::LoginGate;
use axum::body::{Body, HttpBody};
use axum::response::Response;
use futures_util::{FutureExt, StreamExt, stream};
use schema_formats::registry::RegistryError;
use std::io;
use std::task::Poll;
use tokio::sync::watch;

const REVOKED_MESSAGE: &str = "authentication failed: the cluster no longer accepts this login";

/// Tracks whether the cluster still accepts the credentials of one login.
pub(super) struct RevocationWatch(watch::Receiver<bool>);

impl RevocationWatch {
    /// Calls `is_rejected` periodically while a request of `user` is in progress, until this value is dropped.
    pub(super) fn start<F: Future<Output = bool> + Send>(
        gate: LoginGate,
        user: String,
        is_rejected: impl Fn() -> F + Send + Sync + 'static,
    ) -> RevocationWatch {
        let (is_revoked, receiver) = watch::channel(false);

        tokio::spawn(async move {
            let check = || async {
                // Each request in progress has a receiver of its own.
                let has_requests = is_revoked.receiver_count() > 1;
                has_requests && is_rejected().await
            };

            tokio::select! {
                () = gate.login_revoked(&user, check) => drop(is_revoked.send_replace(true)),
                () = is_revoked.closed() => {}
            }
        });

        RevocationWatch(receiver)
    }

    pub(super) fn is_revoked(&self) -> bool {
        *self.0.borrow()
    }

    /// Runs `handler`, and stops it or its streamed response if the login is revoked.
    pub(super) async fn guard(
        &self,
        handler: impl Future<Output = Response>,
    ) -> Result<Response, RegistryError> {
        let response = tokio::select! {
            biased;
            response = handler => response,
            () = self.revoked() => return Err(RegistryError::new(401, REVOKED_MESSAGE)),
        };

        let is_streamed = response.body().size_hint().exact().is_none();
        if !is_streamed {
            return Ok(response);
        }

        Ok(response.map(|body| self.guard_body(body)))
    }

    /// Aborts `body` with an error instead of ending it, so that the client does not take it for complete.
    fn guard_body(&self, body: Body) -> Body {
        let mut revoked = Box::pin(self.revoked().fuse());
        let mut chunks = body.into_data_stream();

        Body::from_stream(stream::poll_fn(move |context| {
            if revoked.poll_unpin(context).is_ready() {
                let error = axum::Error::new(io::Error::other(REVOKED_MESSAGE));
                return Poll::Ready(Some(Err(error)));
            }

            chunks.poll_next_unpin(context)
        }))
    }

    fn revoked(&self) -> impl Future<Output = ()> + use<> {
        let mut receiver = self.0.clone();

        async move {
            // An error means that the checking task has failed, after which the login cannot be trusted either.
            drop(receiver.wait_for(|is_revoked| *is_revoked).await);
        }
    }
}
