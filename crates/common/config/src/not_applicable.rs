//! The reasons why configs that tune the JVM or the internals of Apache Kafka do not apply to Thalweg.

use crate::row::ConfigSupport::{self, NotApplicable};

pub(crate) const APPEND_LINGER: ConfigSupport =
    NotApplicable("records are appended immediately, and group commit batches the disk syncs");
pub(crate) const CLEANER: ConfigSupport = NotApplicable(
    "the cleaner's buffers are fixed, and log.cleaner.dedupe.buffer.size sets its remaining memory",
);
pub(crate) const JAVA_PLUGIN: ConfigSupport =
    NotApplicable("the feature is built in, and no Java plugin is loaded");
pub(crate) const JAVA_SECURITY: ConfigSupport = NotApplicable(
    "TLS does not use Java security providers; restrict it with ssl.enabled.protocols and ssl.cipher.suites",
);
pub(crate) const JMX: ConfigSupport = NotApplicable(
    "there is no JMX and no metric reporter; scrape the endpoint at thalweg.metrics.listen",
);
pub(crate) const JVM_BUFFER: ConfigSupport =
    NotApplicable("the coordinators size their buffers themselves");
pub(crate) const LOG_DIR_FAILURE: ConfigSupport = NotApplicable(
    "every heartbeat reports failed log directories, and a broker without heartbeats is fenced",
);
pub(crate) const LOG_START_CHECKPOINT: ConfigSupport =
    NotApplicable("a requested log start offset is checkpointed before it takes effect");
pub(crate) const PURGATORY: ConfigSupport = NotApplicable("there is no purgatory to purge");
pub(crate) const THREAD_POOL: ConfigSupport = NotApplicable(
    "there is no such thread pool or request queue; thalweg.threads sets the number of event loops",
);
pub(crate) const TRANSACTION_TIMER: ConfigSupport =
    NotApplicable("each transaction is aborted by its own timer, without a periodic scan");
