//! The signal that stops an application's threads.

use tokio::sync::watch;

/// Waits until the application is asked to stop.
pub(crate) async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    if stop.wait_for(|stop| *stop).await.is_err() {
        tracing::debug!("the application exited without sending a stop signal");
    }
}
