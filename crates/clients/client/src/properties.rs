//! Reads the options of the clients from Kafka's property names.

use crate::client::{Client, ClientOptions};
use crate::consumer::{OffsetResetPolicy, Start};
use crate::error::Error;
use crate::fetch_types::Isolation;
use crate::group_consumer::{GroupConsumerOptions, GroupProtocol};
use crate::producer::{Acks, ProducerOptions, TransactionOptions};
use channel::ClientSecurity;
use record::Codec;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use tokio::time::Duration;

/// Kafka's defaults of the properties that only apply together with another.
const AUTO_COMMIT_INTERVAL_DEFAULT: Duration = Duration::from_secs(5);
const TRANSACTION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

const BOOLEANS: &[(&str, bool)] = &[("true", true), ("false", false)];
/// The names of the classic protocol's assignors in Java and in librdkafka.
const ASSIGNORS: &[(&str, GroupProtocol)] = &[
    ("cooperative-sticky", GroupProtocol::ClassicCooperative),
    ("range", GroupProtocol::ClassicEager),
    (
        "org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
        GroupProtocol::ClassicCooperative,
    ),
    (
        "org.apache.kafka.clients.consumer.RangeAssignor",
        GroupProtocol::ClassicEager,
    ),
];

/// The options of a client, a producer and a consumer, read from one set of Kafka properties.
///
/// The documentation of each option names its property. A property that is not set leaves the option at its default,
/// except that `enable.auto.commit` is `true`, as in Kafka.
///
/// # Examples
///
/// ```no_run
/// use thalweg_client::{ClientConfig, GroupConsumer, Producer};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let mut config = ClientConfig::from_properties([
///     ("bootstrap.servers", "localhost:9092"),
///     ("compression.type", "zstd"),
///     ("group.id", "billing"),
/// ])?;
/// config.group_consumer.topics = vec!["orders".into()];
///
/// let client = config.connect().await?;
/// let producer = Producer::new(client.clone(), config.producer).await?;
/// let consumer = GroupConsumer::new(client, config.group_consumer);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// `bootstrap.servers`.
    pub bootstrap: String,
    /// The connection and security settings.
    pub client: ClientOptions,
    /// The options of a [`Producer`](crate::Producer).
    pub producer: ProducerOptions,
    /// The options of a [`GroupConsumer`](crate::GroupConsumer), which include those of a plain consumer.
    pub group_consumer: GroupConsumerOptions,
}

impl ClientConfig {
    /// Reads pairs of names and values. If a name occurs twice, its last value applies.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Config`] if `bootstrap.servers` is missing, or a property is invalid or would have no effect.
    pub fn from_properties(
        pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
    ) -> Result<ClientConfig, Error> {
        let pairs = pairs.into_iter();
        let properties = Properties {
            values: pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
            read_names: RefCell::default(),
        };

        properties.to_config()
    }

    /// Connects to the cluster.
    ///
    /// # Errors
    ///
    /// See [`Client::connect`].
    pub async fn connect(&self) -> Result<Client, Error> {
        Client::connect(&self.bootstrap, self.client.clone()).await
    }
}

/// Properties that remember which of them have been read, so that none is ignored.
struct Properties {
    values: BTreeMap<String, String>,
    read_names: RefCell<BTreeSet<String>>,
}

impl Properties {
    fn to_config(&self) -> Result<ClientConfig, Error> {
        let Some(bootstrap) = self.text("bootstrap.servers") else {
            return Err(Error::config("bootstrap.servers", "must be set"));
        };

        let config = ClientConfig {
            bootstrap,
            client: client_options(self)?,
            producer: producer_options(self)?,
            group_consumer: group_consumer_options(self)?,
        };

        let read_names = self.read_names.borrow();
        match self.values.keys().find(|name| !read_names.contains(*name)) {
            Some(name) => Err(Error::config(
                name,
                "is not supported, or has no effect with the other properties",
            )),
            None => Ok(config),
        }
    }

    fn text(&self, name: &str) -> Option<String> {
        self.read_names.borrow_mut().insert(name.to_owned());
        self.values.get(name).cloned()
    }

    fn integer<T: TryFrom<i64>>(
        &self,
        name: &str,
        range: RangeInclusive<i64>,
    ) -> Result<Option<T>, Error> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };

        if let Ok(number) = text.trim().parse::<i64>()
            && range.contains(&number)
            && let Ok(number) = T::try_from(number)
        {
            return Ok(Some(number));
        }

        let (min, max) = range.into_inner();
        Err(Error::config(
            name,
            format!("expected an integer from {min} to {max}, got `{text}`"),
        ))
    }

    /// Reads a size or a count. Like most in Kafka's protocol, it must fit into 31 bits.
    fn size<T: TryFrom<i64>>(&self, name: &str) -> Result<Option<T>, Error> {
        self.integer(name, 0..=i32::MAX.into())
    }

    fn millis(&self, name: &str) -> Result<Option<Duration>, Error> {
        Ok(self.size(name)?.map(Duration::from_millis))
    }

    fn timeout(&self, name: &str) -> Result<Option<Duration>, Error> {
        let millis = self.integer(name, 1..=i32::MAX.into())?;

        Ok(millis.map(Duration::from_millis))
    }

    /// Reads a socket buffer size. -1 leaves it to the kernel, which is also the default.
    fn socket_buffer(&self, name: &str) -> Result<Option<usize>, Error> {
        let bytes: Option<i64> = self.integer(name, -1..=i32::MAX.into())?;

        Ok(bytes.and_then(|bytes| usize::try_from(bytes).ok()))
    }

    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, Error> {
        let Some(text) = self.text(name) else {
            return Ok(None);
        };

        for (word, choice) in choices {
            if word.eq_ignore_ascii_case(text.trim()) {
                return Ok(Some(*choice));
            }
        }

        let words = Vec::from_iter(choices.iter().map(|(word, _)| *word));
        Err(Error::config(
            name,
            format!("expected one of {}, got `{text}`", words.join(", ")),
        ))
    }
}

fn set<T>(option: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *option = value;
    }
}

fn client_options(from: &Properties) -> Result<ClientOptions, Error> {
    let mut options = ClientOptions::default();
    set(
        &mut options.api_timeout,
        from.timeout("default.api.timeout.ms")?,
    );

    let channel = &mut options.channel;
    set(&mut channel.client_id, from.text("client.id"));
    set(
        &mut channel.request_timeout,
        from.timeout("request.timeout.ms")?,
    );
    set(
        &mut channel.connect_timeout,
        from.timeout("socket.connection.setup.timeout.ms")?,
    );
    channel.idle_max = from.millis("connections.max.idle.ms")?;
    channel.send_buffer_bytes = from.socket_buffer("send.buffer.bytes")?;
    channel.receive_buffer_bytes = from.socket_buffer("receive.buffer.bytes")?;

    // The client always tries every address of a host.
    from.choice("client.dns.lookup", &[("use_all_dns_ips", ())])?;

    let security = ClientSecurity::read(&|name| from.text(name));
    channel.security =
        security.map_err(|error| Error::config("security.protocol", error.to_string()))?;

    Ok(options)
}

fn producer_options(from: &Properties) -> Result<ProducerOptions, Error> {
    let mut options = ProducerOptions::default();
    set(&mut options.linger, from.millis("linger.ms")?);
    set(&mut options.batch_bytes, from.size("batch.size")?);
    set(
        &mut options.buffer_bytes,
        from.integer("buffer.memory", 0..=i64::MAX)?,
    );
    set(
        &mut options.max_in_flight,
        from.size("max.in.flight.requests.per.connection")?,
    );
    set(
        &mut options.request_bytes_max,
        from.size("max.request.size")?,
    );
    set(
        &mut options.delivery_timeout,
        from.timeout("delivery.timeout.ms")?,
    );
    set(
        &mut options.metadata_max_age,
        from.millis("metadata.max.age.ms")?,
    );
    set(
        &mut options.auto_create_topics,
        from.choice("allow.auto.create.topics", BOOLEANS)?,
    );

    let codecs = Vec::from_iter(Codec::ALL.iter().map(|codec| (codec.name(), *codec)));
    set(
        &mut options.compression.codec,
        from.choice("compression.type", &codecs)?,
    );
    options.compression.level = compression_level(from, options.compression.codec)?;

    let acks = [
        ("all", Acks::All),
        ("-1", Acks::All),
        ("1", Acks::Leader),
        ("0", Acks::None),
    ];
    set(&mut options.acks, from.choice("acks", &acks)?);

    // As in Kafka, weaker acknowledgments turn off idempotence only if it is not asked for.
    let idempotent = from.choice("enable.idempotence", BOOLEANS)?;
    if idempotent == Some(true) && options.acks != Acks::All {
        return Err(Error::config("enable.idempotence", "requires acks=all"));
    }
    set(&mut options.idempotent, idempotent);

    if let Some(id) = from.text("transactional.id") {
        let timeout = from
            .timeout("transaction.timeout.ms")?
            .unwrap_or(TRANSACTION_TIMEOUT_DEFAULT);
        options.transactional = Some(TransactionOptions { id, timeout });
    }

    options.check()?;
    Ok(options)
}

/// Reads `compression.<codec>.level` (KIP-780).
fn compression_level(from: &Properties, codec: Codec) -> Result<Option<i32>, Error> {
    let Some((min, max)) = codec.level_range().map(RangeInclusive::into_inner) else {
        return Ok(None);
    };

    let name = format!("compression.{}.level", codec.name());
    let selects_default =
        codec == Codec::Gzip && from.text(&name).is_some_and(|text| text.trim() == "-1");
    if selects_default {
        return Ok(None);
    }

    from.integer(&name, min.into()..=max.into())
}

fn group_consumer_options(from: &Properties) -> Result<GroupConsumerOptions, Error> {
    let mut options = GroupConsumerOptions {
        group: from.text("group.id").unwrap_or_default(),
        instance: from.text("group.instance.id"),
        protocol: group_protocol(from)?,
        ..GroupConsumerOptions::default()
    };
    set(
        &mut options.session_timeout,
        from.timeout("session.timeout.ms")?,
    );
    set(
        &mut options.max_poll_interval,
        from.timeout("max.poll.interval.ms")?,
    );

    if from.choice("enable.auto.commit", BOOLEANS)?.unwrap_or(true) {
        let interval = from.millis("auto.commit.interval.ms")?;
        options.auto_commit_interval = Some(interval.unwrap_or(AUTO_COMMIT_INTERVAL_DEFAULT));
    }

    let resets = [
        ("earliest", (Start::Earliest, OffsetResetPolicy::Earliest)),
        ("latest", (Start::Latest, OffsetResetPolicy::Latest)),
    ];
    if let Some((start, policy)) = from.choice("auto.offset.reset", &resets)? {
        options.start = start;
        options.consumer.offset_reset = policy;
    }

    let consumer = &mut options.consumer;
    set(&mut consumer.max_wait, from.millis("fetch.max.wait.ms")?);
    set(&mut consumer.min_bytes, from.size("fetch.min.bytes")?);
    set(&mut consumer.max_bytes, from.size("fetch.max.bytes")?);
    set(
        &mut consumer.partition_bytes,
        from.size("max.partition.fetch.bytes")?,
    );
    set(
        &mut consumer.check_crcs,
        from.choice("check.crcs", BOOLEANS)?,
    );
    consumer.rack = from.text("client.rack").filter(|rack| !rack.is_empty());

    let levels = [
        ("read_uncommitted", Isolation::ReadUncommitted),
        ("read_committed", Isolation::ReadCommitted),
    ];
    set(
        &mut consumer.isolation,
        from.choice("isolation.level", &levels)?,
    );

    Ok(options)
}

fn group_protocol(from: &Properties) -> Result<GroupProtocol, Error> {
    let protocols = [
        ("consumer", GroupProtocol::Consumer),
        ("classic", GroupProtocol::ClassicEager),
    ];
    let protocol = from.choice("group.protocol", &protocols)?;

    // With KIP-848, the coordinator assigns the partitions.
    if protocol == Some(GroupProtocol::Consumer) {
        return Ok(GroupProtocol::Consumer);
    }

    let with_assignor = from.choice("partition.assignment.strategy", ASSIGNORS)?;
    Ok(with_assignor.or(protocol).unwrap_or(GroupProtocol::Auto))
}

#[cfg(test)]
mod tests;
