//! Carries queries from the application's threads to the task that sends them to other instances.

use tokio::sync::{Mutex, mpsc, oneshot};

/// A query from this process to another instance.
pub(crate) struct RemoteQuery {
    pub(crate) store: String,
    pub(crate) key: Vec<u8>,
    pub(crate) response_tx: oneshot::Sender<RawQueryResult>,
}

/// A stored row, prefixed with its timestamp, or `None` if the key is absent.
pub(crate) type RawQueryResult = Option<Vec<u8>>;

/// The size limit of two queues: the queries that have not been sent yet, and those that are waiting for a response. A
/// query that does not fit is retried later.
pub(super) const MAX_PENDING_QUERIES: usize = 1_024;

/// The channel that carries queries from the application's threads to `serve_remote_queries`.
pub(crate) struct RemoteQueryChannel {
    pub(crate) sender: mpsc::Sender<RemoteQuery>,
    pub(super) receiver: Mutex<mpsc::Receiver<RemoteQuery>>,
}

impl RemoteQueryChannel {
    pub(crate) fn new() -> RemoteQueryChannel {
        let (sender, unsent) = mpsc::channel(MAX_PENDING_QUERIES);
        RemoteQueryChannel {
            sender,
            receiver: Mutex::new(unsent),
        }
    }
}
