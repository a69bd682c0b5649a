//! What the runtime needs from a coordinator's state machine, and how its replies are delivered.

use crate::error::InternalTopicError;
use coordinator_core::{CurrentTime, Effects, StateMachine};
use metadata::MetadataImage;
use telemetry::{CoordinatorMetrics, Metrics};
use tokio::sync::oneshot;
use types::{ApiError, Uuid};

/// A state machine that is persisted in an internal topic.
pub trait CoordinatorStateMachine:
    StateMachine<Record: Send, Reply: Send, Timer: Send, PostCommitAction: Send> + Send + 'static
{
    /// The internal topic that stores the state machine's records.
    const TOPIC: &'static str;

    /// Encodes a record as key and value.
    fn encode(record: &Self::Record) -> (Vec<u8>, Option<Vec<u8>>);

    /// Decodes a key and value. Returns `None` for a record of another state machine that shares the topic.
    fn decode(key: &[u8], value: Option<&[u8]>)
    -> Result<Option<Self::Record>, InternalTopicError>;

    /// Applies a metadata update in which `topics` were created, deleted, or got other partitions or replicas.
    fn on_metadata_update(
        &mut self,
        now: CurrentTime,
        image: &MetadataImage,
        topics: &[Uuid],
        effects: &mut Effects<Self>,
    );

    /// Returns the metrics of this type of coordinator.
    fn coordinator_metrics(metrics: &Metrics) -> &CoordinatorMetrics;

    /// Adds the counts accumulated since the last call to `metrics`.
    fn flush_metrics(&mut self, metrics: &Metrics);

    /// Logs what the state machine's timers have done since the last call.
    fn log_timer_events(&mut self) {}

    /// Reports the hard limits that a request has reached. Called after each request, because
    /// [`CoordinatorStateMachine::flush_metrics`] may never run on a node whose metrics are never scraped.
    fn report_limits(&mut self, _metrics: &Metrics) {}
}

/// The receiver for a coordinator's reply. The reply is delivered once the high watermark has passed the records that
/// it depends on.
pub type ReplyReceiver<M> = oneshot::Receiver<Result<<M as StateMachine>::Reply, ApiError>>;
