//! Application configuration, using the Kafka Streams names for equivalent settings.

use crate::dead_letters::{DeadLetterOptions, ErrorPolicy};
use crate::error::Error;
use crate::memory::{self, MemoryBudget};
use crate::shared_state_dir::SharedStateDir;
use client::ClientSecurity;
use client::{ClientOptions, Isolation, Start};
use config::Properties;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{SkipCounters, Topology};

const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// The processing guarantee (`processing.guarantee`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProcessingGuarantee {
    /// Each record is processed exactly once: results, state and consumed offsets are committed in one transaction.
    #[default]
    ExactlyOnce,
    /// Records may be reprocessed after a failure. Results are visible without waiting for a commit.
    AtLeastOnce,
}

/// The group protocol that instances use to share tasks (`group.protocol`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupProtocol {
    /// Uses a streams group if possible. Otherwise uses a classic group and logs the reason. A classic group is always
    /// used in these cases:
    ///
    /// - [`StreamsOptions::standby_replicas`] or [`StreamsOptions::session_timeout`] is set, because a streams group
    ///   takes these settings from its group configs.
    /// - The application has a source pattern.
    /// - The application shares its thread with other applications.
    #[default]
    Auto,
    /// A streams group (KIP-1071), in which the coordinator assigns the tasks.
    Streams,
    /// A classic consumer group, which every Kafka version supports. One of the members assigns the tasks.
    Classic,
}

/// Where task state is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateStorage {
    /// On disk: a restart replays only the tail of the changelogs.
    #[default]
    Disk,
    /// In memory: a restart replays the changelogs in full.
    Memory,
}

/// Who else writes to an application's sink topics. See [`StreamsOptions::output_check`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkWriters {
    /// Other transactional producers do, so results that would be written twice cannot be recognized.
    Several,
    /// Others may, but none is known. Unknown transactions count as this application's after a restore or a failover.
    NoneKnown,
    /// Nobody: the topics were empty when the application was created.
    None,
}

/// Application configuration.
#[derive(Clone, Debug)]
pub struct StreamsOptions {
    /// `bootstrap.servers`.
    pub bootstrap: String,
    /// `processing.guarantee`.
    pub guarantee: ProcessingGuarantee,
    /// `group.protocol`.
    pub group_protocol: GroupProtocol,
    /// `commit.interval.ms`: the minimum time between commits. The first record after an idle period is committed
    /// immediately.
    pub commit_interval: Duration,
    /// `repartition.purge.interval.ms`: how often processed records are deleted from repartition topics, and how long
    /// they stay at least.
    pub purge_interval: Duration,
    /// `num.stream.threads`.
    pub threads: usize,
    /// Where state is stored.
    pub state_storage: StateStorage,
    /// `state.dir`. Several processes on one machine may share it.
    pub state_dir: PathBuf,
    /// A state directory shared with other applications in the same process. If set, `state_storage` and `state_dir`
    /// are ignored.
    pub shared_state_dir: Option<SharedStateDir>,
    /// `replication.factor` of the topics that the application creates. `None` uses the cluster's default, or the
    /// highest replication factor among the source topics if that is higher.
    pub replication_factor: Option<i16>,
    /// `topic.*`: configs for the topics that the application creates.
    pub topic_configs: BTreeMap<String, String>,
    /// Configs that the application sets on its internal and dead-letter topics before it uses them, even if it did not
    /// create them. Requires the permission to alter their configs.
    pub enforced_topic_configs: BTreeMap<String, String>,
    /// `auto.offset.reset`: where to start reading, and where to resume if records were deleted before the application
    /// read them. If `None`, the application starts at the earliest record, and fails if records are deleted before it
    /// reads them.
    pub start: Option<Start>,
    /// The IDs that the application's source and sink topics had when it was created, for a caller that stores them.
    /// The application does not start if a source topic has been created again since. Otherwise it relies on the IDs
    /// in its state directory, and records none in a [`SharedStateDir`].
    pub original_topic_ids: BTreeMap<String, client::Uuid>,
    /// If set, the application stops with [`Error::OutputMismatch`] when its internal topics or sinks have lost
    /// records, or are ahead of its offsets. It then creates no sinks. Requires [`ProcessingGuarantee::ExactlyOnce`],
    /// and costs a round trip per commit. Default: `None`.
    pub output_check: Option<SinkWriters>,
    /// `metadata.max.age.ms`: how often an application with a source pattern checks for matching topics, and how long
    /// a sink's partitioner can be given an old partition count.
    pub metadata_max_age: Duration,
    /// `session.timeout.ms`: the time without heartbeats after which a process's tasks are reassigned.
    pub session_timeout: Duration,
    /// `statestore.cache.max.entries`: the maximum number of changed rows that a task caches between commits. On
    /// commit, only the latest change of each row is emitted. 0 disables the cache, so every change is emitted.
    pub cache_entries_max: usize,
    /// `memory.max.bytes`: the total memory for stored state and buffered records, across all stores and threads. Must
    /// be at least 1 MiB.
    ///
    /// The limit does not apply to stores that use [`StateStorage::Memory`]. Nor does it apply to stores in a
    /// [`SharedStateDir`], which together use one limit of the default size.
    pub memory_bytes_max: usize,
    /// The policy for a record that cannot be decoded (`deserialization.exception.handler`).
    pub on_decode_error: ErrorPolicy,
    /// The policy for a record that makes an operator panic or whose result cannot be written
    /// (`processing.exception.handler`). The record's state changes are rolled back. With
    /// [`ProcessingGuarantee::AtLeastOnce`], output that was already sent since the last commit cannot be withdrawn, so
    /// it is duplicated, as it would be after a crash.
    pub failed: ErrorPolicy,
    /// The policy for a record that arrives after the grace period of at least one of its windows. If `None`, the
    /// record is only counted.
    pub on_late_record: Option<ErrorPolicy>,
    /// Settings for [`ErrorPolicy::DeadLetter`].
    pub dead_letters: DeadLetterOptions,
    /// Counters to which the application adds its skipped records when it commits them.
    pub skip_counters: Option<Arc<SkipCounters>>,
    /// The maximum size in bytes of the results that one input record may produce. A record that exceeds it is handled
    /// according to [`StreamsOptions::failed`]. `None` sets no limit.
    pub results_bytes_max: Option<usize>,
    /// `max.request.size`: the maximum size in bytes of a produce request, and thereby of a record. Default: 1 MiB.
    pub request_bytes_max: usize,
    /// `store.queries.enable`: whether an instance answers the state store queries that other instances send with
    /// [`crate::Handle::query`].
    pub serve_remote_queries: bool,
    /// `num.standby.replicas`: how many other processes keep a replica of each task's state for immediate failover.
    pub standby_replicas: usize,
    /// Whether a record with a timestamp far in the future is processed instead of stopping the application. Internal
    /// topics are then created without a limit in `message.timestamp.after.max.ms`. A record that exceeds the limit of
    /// any other topic is written with the current time, and a warning is logged. Default: `false`.
    pub accepts_future_timestamps: bool,
    /// Connection options.
    pub client: ClientOptions,
}

impl Default for StreamsOptions {
    fn default() -> Self {
        StreamsOptions {
            bootstrap: "localhost:9092".to_owned(),
            guarantee: ProcessingGuarantee::default(),
            group_protocol: GroupProtocol::default(),
            commit_interval: Duration::from_millis(100),
            purge_interval: Duration::from_secs(30),
            threads: 1,
            state_storage: StateStorage::default(),
            state_dir: std::env::temp_dir().join("thalweg-streams"),
            shared_state_dir: None,
            replication_factor: None,
            topic_configs: BTreeMap::new(),
            enforced_topic_configs: BTreeMap::new(),
            start: None,
            original_topic_ids: BTreeMap::new(),
            output_check: None,
            metadata_max_age: Duration::from_secs(10),
            session_timeout: SESSION_TIMEOUT,
            cache_entries_max: 10_000,
            memory_bytes_max: memory::DEFAULT_BYTES,
            on_decode_error: ErrorPolicy::DeadLetter(None),
            failed: ErrorPolicy::Stop,
            on_late_record: None,
            dead_letters: DeadLetterOptions::default(),
            skip_counters: None,
            results_bytes_max: None,
            request_bytes_max: client::ProducerOptions::default().request_bytes_max,
            serve_remote_queries: false,
            standby_replicas: 0,
            accepts_future_timestamps: false,
            client: ClientOptions::default(),
        }
    }
}

impl StreamsOptions {
    /// Returns the default options with the given bootstrap servers.
    #[must_use]
    pub fn with_bootstrap(bootstrap: &str) -> StreamsOptions {
        StreamsOptions {
            bootstrap: bootstrap.to_owned(),
            ..StreamsOptions::default()
        }
    }

    /// Reads the options from a Java properties file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read. See also [`StreamsOptions::from_properties`].
    pub fn read(path: impl AsRef<Path>) -> Result<StreamsOptions, Error> {
        let path = path.as_ref();
        let text = std::fs::read(path)
            .and_then(|bytes| Ok(config::decode_properties(&bytes)?))
            .map_err(|error| Error::Invalid(format!("cannot read {}: {error}", path.display())))?;
        let properties =
            config::resolve_placeholders(&Properties::parse(&text), &SystemEnvAndFiles)
                .map_err(|error| Error::Invalid(format!("{}: {error}", path.display())))?;

        StreamsOptions::from_properties(&properties).map_err(|error| match error {
            Error::Invalid(message) => Error::Invalid(properties.hide_resolved_values(&message)),
            other => other,
        })
    }

    /// Parses the configs of a Kafka Streams application, including TLS and SASL settings. Logs a warning for each
    /// config that has no effect.
    ///
    /// # Errors
    ///
    /// Fails if a value is invalid or missing.
    pub fn from_properties(properties: &Properties) -> Result<StreamsOptions, Error> {
        let mut options = StreamsOptions::default();
        for (name, value) in properties.iter() {
            config::check_resolved(name, value)
                .map_err(|error| Error::Invalid(error.to_string()))?;
            options.set_config(name, value.trim())?;
        }
        let security = ClientSecurity::read(&|name| properties.get(name).map(str::to_owned));
        options.client.channel.security = security.map_err(|error| Error::Invalid(error.into()))?;
        Ok(options)
    }

    /// Rejects invalid options.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        if self.output_check.is_some() && self.guarantee == ProcessingGuarantee::AtLeastOnce {
            let message = "output_check needs exactly-once processing; unset it, or change processing.guarantee";
            return Err(Error::Invalid(message.to_owned()));
        }

        if self.memory_bytes_max < memory::BYTES_MIN {
            let configured = self.memory_bytes_max;
            let least = memory::BYTES_MIN;
            return Err(Error::Invalid(format!(
                "memory.max.bytes is {configured}, but must be at least {least}"
            )));
        }
        Ok(())
    }

    /// Returns the group protocol that can run this topology with these options.
    pub(crate) fn group_protocol_for(&self, topology: &Topology) -> Result<GroupProtocol, Error> {
        let reason = if topology.patterns().next().is_some() {
            "streams groups do not support topic patterns"
        } else if self.standby_replicas > 0 {
            "streams groups use the group config streams.num.standby.replicas instead of num.standby.replicas"
        } else if self.session_timeout != SESSION_TIMEOUT {
            "streams groups use the group config streams.session.timeout.ms instead of session.timeout.ms"
        } else {
            return Ok(self.group_protocol);
        };

        match self.group_protocol {
            GroupProtocol::Streams => {
                return Err(Error::Invalid(format!(
                    "{reason}; remove that setting or unset group.protocol"
                )));
            }
            GroupProtocol::Auto => {
                tracing::info!("the group is using the classic protocol: {reason}")
            }
            GroupProtocol::Classic => {}
        }
        Ok(GroupProtocol::Classic)
    }

    pub(crate) fn memory_budget(&self) -> MemoryBudget {
        MemoryBudget {
            bytes_max: self.memory_bytes_max,
            threads: self.threads.max(1),
        }
    }

    pub(crate) fn isolation(&self) -> Isolation {
        match self.guarantee {
            ProcessingGuarantee::ExactlyOnce => Isolation::ReadCommitted,
            ProcessingGuarantee::AtLeastOnce => Isolation::ReadUncommitted,
        }
    }

    /// Applies one Kafka Streams config. An unknown name is only logged, but an invalid value is an error.
    fn set_config(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let invalid =
            |expected: &str| Error::Invalid(format!("{name} is `{value}`, but must be {expected}"));
        let number = || value.parse::<u64>().map_err(|_| invalid("a number"));

        match name {
            "bootstrap.servers" => value.clone_into(&mut self.bootstrap),
            "processing.guarantee" => {
                self.guarantee = match value {
                    "exactly_once_v2" | "exactly_once" => ProcessingGuarantee::ExactlyOnce,
                    "at_least_once" => ProcessingGuarantee::AtLeastOnce,
                    _ => return Err(invalid("exactly_once_v2 or at_least_once")),
                }
            }
            "group.protocol" => {
                self.group_protocol = match &*value.to_lowercase() {
                    "streams" => GroupProtocol::Streams,
                    "classic" => GroupProtocol::Classic,
                    _ => return Err(invalid("streams or classic")),
                }
            }
            "commit.interval.ms" => self.commit_interval = Duration::from_millis(number()?),
            "repartition.purge.interval.ms" => {
                self.purge_interval = Duration::from_millis(number()?)
            }
            "num.stream.threads" => {
                self.threads = value.parse().map_err(|_| invalid("a number of threads"))?
            }
            "state.dir" => self.state_dir = PathBuf::from(value),
            "replication.factor" => {
                let factor: i16 = value.parse().map_err(|_| invalid("a number of replicas"))?;
                self.replication_factor = (factor > 0).then_some(factor);
            }
            "auto.offset.reset" => {
                self.start = match value {
                    "earliest" => Some(Start::Earliest),
                    "latest" => Some(Start::Latest),
                    "none" => None,
                    _ => return Err(invalid("earliest, latest or none")),
                }
            }
            "metadata.max.age.ms" => self.metadata_max_age = Duration::from_millis(number()?),
            "session.timeout.ms" => self.session_timeout = Duration::from_millis(number()?),
            // The cache is limited by rows rather than bytes, so only 0, which disables it, has an equivalent.
            "statestore.cache.max.bytes" if number()? == 0 => self.cache_entries_max = 0,
            "statestore.cache.max.entries" => {
                self.cache_entries_max = value.parse().map_err(|_| invalid("a number of rows"))?;
            }
            "memory.max.bytes" => {
                self.memory_bytes_max = value.parse().map_err(|_| invalid("a number of bytes"))?
            }
            "max.request.size" => {
                self.request_bytes_max = value.parse().map_err(|_| invalid("a number of bytes"))?
            }
            "num.standby.replicas" => {
                self.standby_replicas =
                    value.parse().map_err(|_| invalid("a number of replicas"))?
            }
            "errors.dead.letter.queue.topic.name" => {
                self.on_decode_error = ErrorPolicy::DeadLetter(Some(value.to_owned()))
            }
            "deserialization.exception.handler" | "default.deserialization.exception.handler" => {
                self.on_decode_error = parse_deserialization_handler(value).map_err(invalid)?;
            }
            "processing.exception.handler" => {
                self.failed = parse_processing_handler(value).map_err(invalid)?
            }
            "store.queries.enable" => {
                self.serve_remote_queries = value.parse().map_err(|_| invalid("true or false"))?
            }
            // Security settings are parsed together elsewhere.
            _ if is_security_config(name) => {}
            _ => match name.strip_prefix("topic.") {
                Some(config) => {
                    self.topic_configs
                        .insert(config.to_owned(), value.to_owned());
                }
                None => tracing::warn!("{name} has no effect and is ignored"),
            },
        }
        Ok(())
    }
}

fn is_security_config(name: &str) -> bool {
    ["security.", "sasl.", "ssl.", "config.providers"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}

/// Converts the class name of a Kafka Streams deserialization exception handler to an `ErrorPolicy`. If the class is
/// not supported, the error lists the supported ones.
fn parse_deserialization_handler(class: &str) -> Result<ErrorPolicy, &'static str> {
    match class.rsplit('.').next() {
        Some("LogAndFailExceptionHandler") => Ok(ErrorPolicy::Stop),
        Some("LogAndContinueExceptionHandler") => Ok(ErrorPolicy::Skip),
        _ => Err("Kafka's LogAndFailExceptionHandler or LogAndContinueExceptionHandler"),
    }
}

/// Converts the class name of a Kafka Streams processing exception handler to an `ErrorPolicy`. If the class is not
/// supported, the error lists the supported ones.
fn parse_processing_handler(class: &str) -> Result<ErrorPolicy, &'static str> {
    match class.rsplit('.').next() {
        Some("LogAndFailProcessingExceptionHandler") => Ok(ErrorPolicy::Stop),
        Some("LogAndContinueProcessingExceptionHandler") => Ok(ErrorPolicy::Skip),
        _ => Err(
            "Kafka's LogAndFailProcessingExceptionHandler or LogAndContinueProcessingExceptionHandler",
        ),
    }
}

/// The sources of placeholders such as `${env:NAME}` (KIP-421).
struct SystemEnvAndFiles;

impl config::EnvAndFileAccess for SystemEnvAndFiles {
    fn env_var(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn read_file(&self, path: &Path) -> std::io::Result<Vec<u8>> {
        std::fs::read(path)
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupProtocol, ProcessingGuarantee, StreamsOptions, Topology};
    use config::Properties;
    use std::time::Duration;

    #[test]
    fn parses_kafka_streams_properties() {
        let text = "bootstrap.servers=a:1,b:2\nprocessing.guarantee=at_least_once\ncommit.interval.ms=250\n\
                    replication.factor=-1\ntopic.min.insync.replicas=2\nstatestore.cache.max.bytes=0\n\
                    security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common.\
                    security.plain.PlainLoginModule required username=\"ann\" password=\"secret\";\n";
        let options = StreamsOptions::from_properties(&Properties::parse(text)).expect("options");
        assert_eq!(
            (&*options.bootstrap, options.guarantee),
            ("a:1,b:2", ProcessingGuarantee::AtLeastOnce)
        );
        assert_eq!(
            (options.commit_interval, options.replication_factor),
            (Duration::from_millis(250), None)
        );
        assert!(options.client.channel.security.is_some());
        assert_eq!(
            (
                options.topic_configs["min.insync.replicas"].as_str(),
                options.cache_entries_max
            ),
            ("2", 0)
        );
    }

    #[test]
    fn options_unsupported_by_streams_groups_require_classic_protocol() {
        let plain = Topology::build("app", |builder| {
            builder.stream::<String, String>("in").to("out")
        });
        let pattern = Topology::build("app", |builder| {
            builder.stream_matching::<String, String>("in.*").to("out")
        });
        let (plain, pattern) = (
            plain.expect("the topology should be valid"),
            pattern.expect("the topology should be valid"),
        );
        assert_eq!(
            StreamsOptions::default().group_protocol_for(&plain).ok(),
            Some(GroupProtocol::Auto)
        );
        for (text, topology, word) in [
            ("", &pattern, "pattern"),
            (
                "num.standby.replicas=1",
                &plain,
                "streams.num.standby.replicas",
            ),
            (
                "session.timeout.ms=6000",
                &plain,
                "streams.session.timeout.ms",
            ),
        ] {
            let protocol = |more: &str| {
                StreamsOptions::from_properties(&Properties::parse(&format!("{text}\n{more}")))?
                    .group_protocol_for(topology)
            };
            assert_eq!(protocol("").ok(), Some(GroupProtocol::Classic));
            let error = protocol("group.protocol=streams")
                .expect_err("the streams protocol should be rejected")
                .to_string();
            assert!(error.contains(word), "{error}");
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (text, word) in [
            ("security.protocol=SASL_NONE", "security.protocol"),
            ("commit.interval.ms=soon", "a number"),
        ] {
            let error = StreamsOptions::from_properties(&Properties::parse(text))
                .expect_err("the streams protocol should be rejected")
                .to_string();
            assert!(error.contains(word), "{error}");
        }
    }
}
