//! Builds the coordinators, which receive metadata changes before the subsystems that they need exist.

use apis::request::authorization::Authorization;
use config::{NodeConfig, keys};
use coordinator_runtime::coordinators::markers::PendingTxnMarkers;
use coordinator_runtime::coordinators::{
    CoordinatorWaker, GroupCoordinator, ProducerIds, ShareCoordinator, ShareStatePruner,
    TransactionCoordinator, group_settings, share_settings, transaction_settings,
};
use coordinator_runtime::lag::GroupLagHistories;
use coordinator_runtime::share_partitions::SharePartitionManager;
use coordinator_runtime::{Coordinators, GroupProtocols};
use node_context::ClusterClock;
use partition::{PartitionRegistry, ReplicaManager};
use std::sync::Arc;
use telemetry::Metrics;
use types::SeededRng;

/// The group, transaction and share coordinators, before they are connected to the other subsystems. They all run on
/// one thread.
pub(super) struct CoordinatorParts {
    pub(super) waker: Arc<CoordinatorWaker>,
    pub(super) groups: Arc<GroupCoordinator>,
    pub(super) transactions: Arc<TransactionCoordinator>,
    pub(super) share_states: Arc<ShareCoordinator>,
    pub(super) share_partitions: Arc<SharePartitionManager>,
}

impl CoordinatorParts {
    /// Builds the coordinators from these parts and from the subsystems that are created later in startup.
    pub(super) fn connect_subsystems(
        self,
        manager: &Arc<ReplicaManager>,
        authorization: Arc<Authorization>,
    ) -> Arc<Coordinators> {
        Arc::new(Coordinators {
            context: Arc::clone(&manager.context),
            replica_manager: Arc::clone(manager),
            waker: self.waker,
            groups: self.groups,
            group_protocols: group_protocols(&manager.context.config),
            lag_histories: GroupLagHistories::default(),
            transactions: self.transactions,
            pending_markers: PendingTxnMarkers::default(),
            producer_ids: ProducerIds::default(),
            share_states: self.share_states,
            share_state_pruner: ShareStatePruner::default(),
            share_partitions: self.share_partitions,
            dead_letter_authorizer: Box::new(move |action| {
                authorization.authorize_background_action("DeadLetterQueue", action)
            }),
        })
    }

    pub(super) fn new(
        config: &Arc<NodeConfig>,
        clock: &Arc<ClusterClock>,
        partitions: &Arc<PartitionRegistry>,
        metrics: &Arc<Metrics>,
        rng: &mut SeededRng,
    ) -> CoordinatorParts {
        let waker = Arc::new(CoordinatorWaker::default());

        let groups = GroupCoordinator::new_group_coordinator(
            Arc::clone(clock),
            Arc::clone(partitions),
            Arc::clone(metrics),
            group_settings(config),
            SeededRng::new(rng.next_u64()),
            &waker,
        );
        let transactions = TransactionCoordinator::new_txn_coordinator(
            Arc::clone(clock),
            Arc::clone(partitions),
            Arc::clone(metrics),
            transaction_settings(config),
            &waker,
        );
        let share_states = ShareCoordinator::new_share_coordinator(
            Arc::clone(clock),
            Arc::clone(partitions),
            Arc::clone(metrics),
            share_settings(config),
            &waker,
        );

        CoordinatorParts {
            waker,
            groups,
            transactions,
            share_states,
            share_partitions: SharePartitionManager::new(config),
        }
    }
}

fn group_protocols(config: &NodeConfig) -> GroupProtocols {
    let protocols = config
        .text(keys::GROUP_COORDINATOR_REBALANCE_PROTOCOLS)
        .unwrap_or_default();
    let has = |protocol: &str| {
        config::list_items(protocols).any(|name| name.eq_ignore_ascii_case(protocol))
    };
    GroupProtocols {
        consumer: has("consumer"),
        streams: has("streams"),
    }
}
