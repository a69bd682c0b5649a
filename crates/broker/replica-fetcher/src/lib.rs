//! Replication between nodes: a node fetches the partitions that other nodes lead and, as a leader, proposes ISR
//! changes to the controller.
//!
//! All of this runs on dedicated threads, since none of it responds to clients and most of it waits for a leader's
//! records or for the disk.

mod alter_partition;
mod alter_partition_queue;
mod context;
mod disk_sync;
mod fetcher;
mod mailbox;
mod manager;
mod repair;
mod status;
mod stream;
mod threads;
mod throttle;

use context::ReplicationContext;
use partition::ReplicaManager;
use remote_log_runtime::RemoteLogManager;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use threads::FetcherThreads;

pub use disk_sync::FollowerSyncMode;
pub use manager::ReplicaFetcherManager;
pub use status::replica_statuses;
pub use throttle::{ReplicationRole, ReplicationThrottle, THROTTLED_FETCH_BYTES_MAX};

impl ReplicaFetcherManager {
    /// Runs the replica fetchers and the AlterPartition sender until the future is dropped. The caller must provide a
    /// context in which thread-local tasks can be spawned.
    ///
    /// `cores` is the number of the machine's cores, from which the number of threads follows. With `None`, everything
    /// runs on the calling thread. Other threads stop when the caller's tasks are dropped.
    pub async fn run(
        self: Arc<Self>,
        replica_manager: Arc<ReplicaManager>,
        remote_logs: Option<Arc<RemoteLogManager>>,
        syncs: FollowerSyncMode,
        cores: Option<usize>,
    ) {
        let deps = Arc::new(ReplicationContext {
            context: Arc::clone(&replica_manager.context),
            replica_manager,
            replicas: self,
            remote_logs,
        });
        let _panic_guard = deps.context.halt.panic_guard("replication");

        deps.replicas.peers.use_current_runtime();
        tokio::task::spawn_local(alter_partition::run(Arc::clone(&deps)));
        tokio::task::spawn_local(repair::run(Arc::clone(&deps)));

        let threads = Rc::new(FetcherThreads::new(Arc::clone(&deps), syncs, cores));
        let mut followed_leaders = BTreeSet::new();
        loop {
            let leaders = deps.replicas.mailboxes.lock().clone();
            for (leader, mailboxes) in leaders {
                let is_new = followed_leaders.insert(leader);
                if is_new {
                    tokio::task::spawn_local(Rc::clone(&threads).run_fetchers(leader, mailboxes));
                }
            }

            deps.replicas.has_new.notified().await;
        }
    }
}
