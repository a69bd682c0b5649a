//! How an application runs, under the names that Kafka Streams gives the same things.

use crate::dead_letters::Fate;
use crate::error::Error;
use crate::home::Home;
use crate::memory::{self, Memory};
use client::{ClientOptions, Isolation, Start};
use config::Properties;
use network::ClientSecurity;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use streams_dsl::Topology;

const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

/// How often a record counts (`processing.guarantee`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Guarantee {
    /// Once, whatever fails: results, state and consumed offsets are one transaction.
    #[default]
    ExactlyOnce,
    /// Once, and again after a failure. Results are seen without waiting for a commit.
    AtLeastOnce,
}

/// The kind of group in which instances share their tasks (`group.protocol`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GroupProtocol {
    /// A streams group where that can be, else a classic one; the log says why. It is a classic one also when
    /// [`Options::standbys`] or [`Options::session_timeout`] is set, since a streams group has these among its own
    /// configs, and for an application that has a pattern or runs beside others.
    #[default]
    Auto,
    /// A streams group (KIP-1071): the coordinator shares the tasks out.
    Streams,
    /// A consumer group of the classic protocol, which every Kafka has: one of the members shares the tasks out.
    Classic,
}

/// Where the state of tasks stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateOn {
    /// On disk: a restart reads the rest of the changelogs.
    #[default]
    Disk,
    /// In memory: a restart reads all of them.
    Memory,
}

/// How an application runs.
#[derive(Clone, Debug)]
pub struct Options {
    /// `bootstrap.servers`.
    pub bootstrap: String,
    /// `processing.guarantee`.
    pub guarantee: Guarantee,
    /// `group.protocol`.
    pub group_protocol: GroupProtocol,
    /// `commit.interval.ms`: the least time between two commits. The first record after a rest is committed at once.
    pub commit_interval: Duration,
    /// `repartition.purge.interval.ms`: how often records below the committed offsets are deleted from repartition
    /// topics.
    pub purge_interval: Duration,
    /// `num.stream.threads`.
    pub threads: usize,
    /// Where state stands.
    pub state_on: StateOn,
    /// `state.dir`. Several processes on one machine may share it.
    pub state_dir: PathBuf,
    /// The place of the state in a process with many applications; `state_on` and `state_dir` mean nothing then.
    pub home: Option<Home>,
    /// `replication.factor` of the topics that the application creates. `None` uses the highest replication factor
    /// among its source topics. Kafka Streams uses the broker's default instead, which is often 1.
    pub replication_factor: Option<i16>,
    /// `topic.*`: configs of the topics that the application makes.
    pub topic_configs: BTreeMap<String, String>,
    /// `auto.offset.reset`: where reading begins, and where it goes on when records that were not read yet are gone.
    /// `None` begins with the first record, and stops rather than leave any out.
    pub start: Option<Start>,
    /// `metadata.max.age.ms`: how often an application with a pattern looks for topics that match it.
    pub metadata_max_age: Duration,
    /// `session.timeout.ms`: others take the tasks of a process that was silent for so long.
    pub session_timeout: Duration,
    /// `statestore.cache.max.entries`: changed rows that a task holds back until a commit, which tells only of the last
    /// change. 0 tells of every change.
    pub cache_entries_max: usize,
    /// `memory.max.bytes`: the memory for rows and records, of all stores and threads together; at least 1 MiB. State
    /// on [`StateOn::Memory`] comes on top of it. The stores in a [`Home`] share the default with each other.
    pub memory_bytes_max: usize,
    /// The fate of a record that cannot be read (`deserialization.exception.handler`).
    pub unreadable: Fate,
    /// The fate of a record for which an operator panics, or whose result cannot be written
    /// (`processing.exception.handler`). Nothing that it has changed stays. With [`Guarantee::AtLeastOnce`], results
    /// and changes that were sent since the last commit stay and come again, as after a crash.
    pub failed: Fate,
    /// `store.questions.enable`: whether instances answer each other's [`crate::Handle::ask`].
    pub answers_questions: bool,
    /// `num.standby.replicas`: other processes that keep the state of each task up to date, to go on with it at once.
    pub standbys: usize,
    /// Of the connections.
    pub client: ClientOptions,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            bootstrap: "localhost:9092".to_owned(),
            guarantee: Guarantee::default(),
            group_protocol: GroupProtocol::default(),
            commit_interval: Duration::from_millis(100),
            purge_interval: Duration::from_secs(30),
            threads: 1,
            state_on: StateOn::default(),
            state_dir: std::env::temp_dir().join("thalweg-streams"),
            home: None,
            replication_factor: None,
            topic_configs: BTreeMap::new(),
            start: None,
            metadata_max_age: Duration::from_secs(10),
            session_timeout: SESSION_TIMEOUT,
            cache_entries_max: 10_000,
            memory_bytes_max: memory::DEFAULT_BYTES,
            unreadable: Fate::DeadLetter(None),
            failed: Fate::Stop,
            answers_questions: false,
            standbys: 0,
            client: ClientOptions::default(),
        }
    }
}

impl Options {
    /// The defaults, on this cluster.
    #[must_use]
    pub fn at(bootstrap: &str) -> Options {
        Options { bootstrap: bootstrap.to_owned(), ..Options::default() }
    }

    /// Reads a file of Java properties.
    ///
    /// # Errors
    /// When it cannot be read, or as [`Options::from_properties`].
    pub fn read(path: impl AsRef<Path>) -> Result<Options, Error> {
        let path = path.as_ref();
        let text = std::fs::read_to_string(path)
            .map_err(|error| Error::Invalid(format!("cannot read {}: {error}", path.display())))?;
        let properties = network::resolve_placeholders(&Properties::parse(&text));
        Options::from_properties(&properties.map_err(|error| Error::Invalid(format!("{}: {error}", path.display())))?)
    }

    /// Takes over the configs of a Kafka Streams application, those of TLS and of logins among them. One that changes
    /// nothing here is warned of.
    ///
    /// # Errors
    /// When a value is wrong or missing.
    pub fn from_properties(properties: &Properties) -> Result<Options, Error> {
        let mut options = Options::default();
        for (name, value) in properties.iter() {
            config::check_resolved(name, value).map_err(|error| Error::Invalid(error.to_string()))?;
            options.set(name, value)?;
        }
        let security = ClientSecurity::read(&|name| properties.get(name).map(str::to_owned));
        options.client.channel.security = security.map_err(|error| Error::Invalid(error.into()))?;
        Ok(options)
    }

    /// Refuses options that cannot work.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.memory_bytes_max < memory::BYTES_MIN {
            let (given, least) = (self.memory_bytes_max, memory::BYTES_MIN);
            return Err(Error::Invalid(format!("memory.max.bytes is {given}, and has to be at least {least}")));
        }
        Ok(())
    }

    /// The kind of group that can run this topology with these options.
    pub(crate) fn group_protocol_for(&self, topology: &Topology) -> Result<GroupProtocol, Error> {
        let why = if topology.patterns().next().is_some() {
            "streams groups do not support topic patterns"
        } else if self.standbys > 0 {
            "a streams group has its own streams.num.standby.replicas, and does not take num.standby.replicas"
        } else if self.session_timeout != SESSION_TIMEOUT {
            "a streams group has its own streams.session.timeout.ms, and does not take session.timeout.ms"
        } else {
            return Ok(self.group_protocol);
        };
        match self.group_protocol {
            GroupProtocol::Streams => {
                return Err(Error::Invalid(format!("{why}; remove that setting or unset group.protocol")));
            }
            GroupProtocol::Auto => tracing::info!("the group is using the classic protocol: {why}"),
            GroupProtocol::Classic => {}
        }
        Ok(GroupProtocol::Classic)
    }

    pub(crate) fn memory(&self) -> Memory {
        Memory { bytes_max: self.memory_bytes_max, threads: self.threads.max(1) }
    }

    pub(crate) fn isolation(&self) -> Isolation {
        match self.guarantee {
            Guarantee::ExactlyOnce => Isolation::ReadCommitted,
            Guarantee::AtLeastOnce => Isolation::ReadUncommitted,
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        let wrong = |wanted: &str| Error::Invalid(format!("{name} is `{value}`, and has to be {wanted}"));
        let number = || value.parse::<u64>().map_err(|_| wrong("a number"));
        match name {
            "bootstrap.servers" => value.clone_into(&mut self.bootstrap),
            "processing.guarantee" => {
                self.guarantee = match value {
                    "exactly_once_v2" | "exactly_once" => Guarantee::ExactlyOnce,
                    "at_least_once" => Guarantee::AtLeastOnce,
                    _ => return Err(wrong("exactly_once_v2 or at_least_once")),
                }
            }
            "group.protocol" => {
                self.group_protocol = match &*value.to_lowercase() {
                    "streams" => GroupProtocol::Streams,
                    "classic" => GroupProtocol::Classic,
                    _ => return Err(wrong("streams or classic")),
                }
            }
            "commit.interval.ms" => self.commit_interval = Duration::from_millis(number()?),
            "repartition.purge.interval.ms" => self.purge_interval = Duration::from_millis(number()?),
            "num.stream.threads" => self.threads = value.parse().map_err(|_| wrong("a number of threads"))?,
            "state.dir" => self.state_dir = PathBuf::from(value),
            "replication.factor" => {
                let factor: i16 = value.parse().map_err(|_| wrong("a number of replicas"))?;
                self.replication_factor = Some(factor).filter(|factor| *factor > 0);
            }
            "auto.offset.reset" => {
                self.start = match value {
                    "earliest" => Some(Start::Earliest),
                    "latest" => Some(Start::Latest),
                    "none" => None,
                    _ => return Err(wrong("earliest, latest or none")),
                }
            }
            "metadata.max.age.ms" => self.metadata_max_age = Duration::from_millis(number()?),
            "session.timeout.ms" => self.session_timeout = Duration::from_millis(number()?),
            "statestore.cache.max.bytes" if number()? == 0 => self.cache_entries_max = 0,
            "statestore.cache.max.entries" => {
                self.cache_entries_max = value.parse().map_err(|_| wrong("a number of rows"))?;
            }
            "memory.max.bytes" => self.memory_bytes_max = value.parse().map_err(|_| wrong("a number of bytes"))?,
            "num.standby.replicas" => self.standbys = value.parse().map_err(|_| wrong("a number of replicas"))?,
            "errors.dead.letter.queue.topic.name" => self.unreadable = Fate::DeadLetter(Some(value.to_owned())),
            "deserialization.exception.handler" | "default.deserialization.exception.handler" => {
                self.unreadable = match value.rsplit('.').next() {
                    Some("LogAndFailExceptionHandler") => Fate::Stop,
                    Some("LogAndContinueExceptionHandler") => Fate::Skip,
                    _ => return Err(wrong("Kafka's LogAndFailExceptionHandler or LogAndContinueExceptionHandler")),
                }
            }
            "processing.exception.handler" => {
                self.failed = match value.rsplit('.').next() {
                    Some("LogAndFailProcessingExceptionHandler") => Fate::Stop,
                    Some("LogAndContinueProcessingExceptionHandler") => Fate::Skip,
                    _ => return Err(wrong("Kafka's LogAndFail- or LogAndContinueProcessingExceptionHandler")),
                }
            }
            "store.questions.enable" => self.answers_questions = value.parse().map_err(|_| wrong("true or false"))?,
            // These are read together.
            _ if ["security.", "sasl.", "ssl.", "config.providers"].iter().any(|prefix| name.starts_with(prefix)) => {}
            _ => match name.strip_prefix("topic.") {
                Some(config) => {
                    self.topic_configs.insert(config.to_owned(), value.to_owned());
                }
                None => tracing::warn!("{name} has no effect and is ignored"),
            },
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupProtocol, Guarantee, Options, Topology};
    use config::Properties;
    use std::time::Duration;

    #[test]
    fn the_file_of_an_application_in_java_is_read() {
        let text = "bootstrap.servers=a:1,b:2\nprocessing.guarantee=at_least_once\ncommit.interval.ms=250\n\
                    replication.factor=-1\ntopic.min.insync.replicas=2\nstatestore.cache.max.bytes=0\n\
                    security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config=org.apache.kafka.common.\
                    security.plain.PlainLoginModule required username=\"ann\" password=\"secret\";\n";
        let options = Options::from_properties(&Properties::parse(text)).expect("options");
        assert_eq!((&*options.bootstrap, options.guarantee), ("a:1,b:2", Guarantee::AtLeastOnce));
        assert_eq!((options.commit_interval, options.replication_factor), (Duration::from_millis(250), None));
        assert!(options.client.channel.security.is_some());
        assert_eq!((options.topic_configs["min.insync.replicas"].as_str(), options.cache_entries_max), ("2", 0));
    }

    #[test]
    fn what_a_streams_group_cannot_do_gets_a_classic_one_or_is_refused() {
        let plain = Topology::build("app", |builder| builder.stream::<String, String>("in").to("out"));
        let pattern = Topology::build("app", |builder| builder.stream_matching::<String, String>("in.*").to("out"));
        let (plain, pattern) = (plain.expect("a topology"), pattern.expect("a topology"));
        assert_eq!(Options::default().group_protocol_for(&plain).ok(), Some(GroupProtocol::Auto));
        for (text, topology, word) in [
            ("", &pattern, "pattern"),
            ("num.standby.replicas=1", &plain, "streams.num.standby.replicas"),
            ("session.timeout.ms=6000", &plain, "streams.session.timeout.ms"),
        ] {
            let protocol = |more: &str| {
                Options::from_properties(&Properties::parse(&format!("{text}\n{more}")))?.group_protocol_for(topology)
            };
            assert_eq!(protocol("").ok(), Some(GroupProtocol::Classic));
            let refused = protocol("group.protocol=streams").expect_err("it is refused").to_string();
            assert!(refused.contains(word), "{refused}");
        }
    }

    #[test]
    fn wrong_values_are_refused() {
        for (text, word) in
            [("security.protocol=SASL_NONE", "security.protocol"), ("commit.interval.ms=soon", "a number")]
        {
            let refused = Options::from_properties(&Properties::parse(text)).expect_err("it is refused").to_string();
            assert!(refused.contains(word), "{refused}");
        }
    }
}
