//! The components that apply metadata changes, and the order in which they are notified.

use super::ineffective_settings::IneffectiveSettingsLog;
use super::state_change_log::StateChangeLog;
use crate::node::build::coordinators::CoordinatorParts;
use crate::node::connection_limits::connection_limits;
use crate::node::environment::NodeEnvironment;
use crate::node::startup_checks::LoadedSettings;
use apis::authentication::Authentication;
use apis::request::authorization::Authorization;
use apis::request::broker_watches::BrokerWatches;
use apis::request::recently_fenced::RecentlyFencedBrokers;
use apis::request::throttle::ClientQuotaManager;
use config::{NodeConfig, keys};
use coordinator_runtime::coordinators::{
    GroupCoordinator, ShareCoordinator, TransactionCoordinator,
};
use coordinator_runtime::share_partitions::SharePartitionManager;
use metadata::{MetadataChanges, MetadataImage};
use network::ConnectionQuotas;
use node_context::TOPIC_CONFIGS;
use node_context::{DynamicConfig, PeerConnections};
use partition::PartitionRegistry;
use raft_runtime::MetadataListener;
use replica_fetcher::ReplicaFetcherManager;
use std::sync::Arc;
use telemetry::Metrics;
use types::{Clock, NodeId};

/// If one metadata change opens at least this many partitions, free memory is returned to the operating system
/// afterward. Opening that many partitions uses a lot of temporary memory.
const MEMORY_RELEASE_MIN_PARTITIONS: usize = 256;

/// The components whose settings come from the cluster metadata, such as quotas, ACLs and the brokers listed to
/// clients.
#[derive(Clone)]
pub(super) struct MetadataDerivedSettings {
    pub(super) quotas: Arc<ConnectionQuotas>,
    pub(super) authorization: Arc<Authorization>,
    pub(super) throttle: Arc<ClientQuotaManager>,
    pub(super) recently_fenced: Arc<RecentlyFencedBrokers>,
    pub(super) broker_watches: Arc<BrokerWatches>,
    replicas: Arc<ReplicaFetcherManager>,
    authentication: Arc<Authentication>,
    metrics: Arc<Metrics>,
    clock: Arc<dyn Clock>,
}

impl MetadataDerivedSettings {
    pub(super) fn new(
        config: &NodeConfig,
        clock: &Arc<dyn Clock>,
        peers: &PeerConnections,
        replicas: &Arc<ReplicaFetcherManager>,
        settings: LoadedSettings,
        metrics: &Arc<Metrics>,
    ) -> MetadataDerivedSettings {
        let quotas = ConnectionQuotas::new(settings.connection_limits);
        let throttle = Arc::new(ClientQuotaManager::new(config));

        let recently_fenced = Arc::new(RecentlyFencedBrokers::new(
            Arc::clone(clock),
            config.get(keys::BROKER_SESSION_TIMEOUT_MS),
        ));
        let broker_watches = Arc::new(BrokerWatches::new(
            NodeId(config.node_id),
            config.inter_broker_listener(),
            Arc::clone(&peers.liveness_probes),
            Arc::clone(clock),
        ));

        MetadataDerivedSettings {
            quotas,
            authorization: settings.authorization,
            throttle,
            recently_fenced,
            broker_watches,
            replicas: Arc::clone(replicas),
            authentication: settings.authentication,
            metrics: Arc::clone(metrics),
            clock: Arc::clone(clock),
        }
    }

    /// Applies a metadata change, or the entire image at startup.
    fn on_metadata_change(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        changes: &MetadataChanges,
        is_first: bool,
    ) {
        let open_logins = &self.authentication.open_logins;
        open_logins.on_metadata_update(self.clock.monotonic(), image, &changes.revoked_users);

        if is_first || changes.acls {
            self.authorization.on_metadata_update(image);
        }

        self.update_derived_acls(image, changes, is_first);

        if is_first || changes.quotas {
            self.throttle.on_metadata_update(image);
        }

        if is_first || !changes.brokers.is_empty() {
            self.recently_fenced.on_metadata_update(image);
            if config.roles.broker {
                self.broker_watches.on_metadata_update(image);
            }
        }

        let is_broker_config = |(kind, _): &(i8, String)| *kind == node_context::BROKER_CONFIGS;
        let has_new_broker_configs = is_first || changes.configs.iter().any(is_broker_config);
        if has_new_broker_configs {
            self.replicas.reconfigure(config, image);
            self.authentication.on_metadata_update(image);

            let slow_threshold_ms = DynamicConfig::new(config, image).slow_request_threshold_ms();
            self.metrics
                .requests
                .set_slow_threshold_ms(slow_threshold_ms);
        }

        // The limits include the other brokers' hosts, which may connect beyond `max.connections`.
        if has_new_broker_configs || changes.quotas || !changes.brokers.is_empty() {
            self.update_connection_limits(config, image);
        }
    }

    /// Reloads the ACLs that are derived from the configs of topics.
    fn update_derived_acls(
        &self,
        image: &MetadataImage,
        changes: &MetadataChanges,
        is_first: bool,
    ) {
        if is_first {
            let topics = image.config_resources(TOPIC_CONFIGS);
            self.authorization.on_topic_configs_update(image, topics);
        } else if !changes.configs.is_empty() || !changes.topic_layouts.is_empty() {
            // A created or deleted topic counts even without a config change, because the call also reloads
            // the topics that already have derived ACLs.
            let topics = changes
                .configs
                .iter()
                .filter(|(kind, _)| *kind == TOPIC_CONFIGS)
                .map(|(_, name)| name.as_str());
            self.authorization.on_topic_configs_update(image, topics);
        }
    }

    fn update_connection_limits(&self, config: &NodeConfig, image: &MetadataImage) {
        match connection_limits(config, image) {
            Ok(limits) => self.quotas.set_limits(limits),
            Err(reason) => {
                tracing::error!(%reason, "invalid connection limits; keeping the current ones")
            }
        }
    }
}

/// Returns a metadata subscriber that applies each new image before any request sees it. The image is applied first to
/// settings such as quotas and ACLs, then to the partitions, and then to the coordinators.
pub(super) fn new_metadata_subscriber(
    config: &Arc<NodeConfig>,
    environment: &NodeEnvironment,
    partitions: &Arc<PartitionRegistry>,
    replicas: &Arc<ReplicaFetcherManager>,
    coordinators: &CoordinatorParts,
    policies: MetadataDerivedSettings,
) -> Box<dyn MetadataListener> {
    Box::new(MetadataSubscriber {
        config: Arc::clone(config),
        policies,
        partitions: Arc::clone(partitions),
        replicas: Arc::clone(replicas),
        groups: Arc::clone(&coordinators.groups),
        transactions: Arc::clone(&coordinators.transactions),
        share_states: Arc::clone(&coordinators.share_states),
        share_partitions: Arc::clone(&coordinators.share_partitions),
        state_changes: StateChangeLog::new(config),
        ineffective_settings: IneffectiveSettingsLog::default(),
        is_first: true,
        dirs_per_step: environment.partition_dirs_per_step.get(),
        release_memory: environment.release_memory,
    })
}

struct MetadataSubscriber {
    config: Arc<NodeConfig>,
    policies: MetadataDerivedSettings,
    partitions: Arc<PartitionRegistry>,
    replicas: Arc<ReplicaFetcherManager>,
    groups: Arc<GroupCoordinator>,
    transactions: Arc<TransactionCoordinator>,
    share_states: Arc<ShareCoordinator>,
    share_partitions: Arc<SharePartitionManager>,
    state_changes: StateChangeLog,
    ineffective_settings: IneffectiveSettingsLog,
    /// Whether no update has been applied yet.
    is_first: bool,
    dirs_per_step: usize,
    release_memory: fn(all: bool),
}

impl MetadataSubscriber {
    /// Notifies the replica fetchers and the coordinators of changes that the partitions have applied.
    fn notify_partition_users(&self, image: &MetadataImage, changes: &MetadataChanges) {
        self.replicas
            .on_metadata_change(image, changes, |id, index| self.partitions.get(id, index));
        self.groups.on_metadata_update(image, changes);
        self.transactions.on_metadata_update(image, changes);
        self.share_states.on_metadata_update(image, changes);
        self.share_partitions.on_metadata_update(image, changes);
    }
}

impl MetadataListener for MetadataSubscriber {
    /// Applies a new image to the settings, then to the partitions, and then to the components that use partitions.
    fn on_update(&mut self, image: &MetadataImage, changes: &MetadataChanges) {
        let is_first = std::mem::take(&mut self.is_first);
        self.state_changes.on_metadata_update(image, changes);
        self.ineffective_settings
            .on_metadata_update(&self.config, image, changes);
        self.policies
            .on_metadata_change(&self.config, image, changes, is_first);

        let with_all_topics;
        let changes = if is_first {
            self.partitions.resolve_duplicate_dirs(image);
            // Treat every topic as changed, because topics loaded from a snapshot are not listed in `changes`.
            with_all_topics = changes.with_all_topics(image);
            &with_all_topics
        } else {
            changes
        };

        let changes = self.partitions.changes_to_apply(image, changes);
        let opened_partitions =
            self.partitions
                .on_metadata_update(&self.config, image, &changes, self.dirs_per_step);
        self.notify_partition_users(image, &changes);

        if opened_partitions >= MEMORY_RELEASE_MIN_PARTITIONS {
            (self.release_memory)(true);
        }
    }

    fn has_deferred_work(&self) -> bool {
        self.partitions.has_deferred_work()
    }

    fn run_deferred_step(&mut self, image: &MetadataImage) {
        let changes = self
            .partitions
            .run_deferred_step(&self.config, image, self.dirs_per_step);
        self.notify_partition_users(image, &changes);
        if !self.partitions.has_deferred_work() {
            (self.release_memory)(true);
        }
    }
}
