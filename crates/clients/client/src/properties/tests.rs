use super::*;

/// Reads `name=value` pairs that are separated by spaces.
fn read(text: &str) -> Result<ClientConfig, Error> {
    let pairs = text
        .split_whitespace()
        .filter_map(|pair| pair.split_once('='));

    ClientConfig::from_properties(pairs.chain([("bootstrap.servers", "broker:9092")]))
}

#[test]
fn properties_reach_their_options() {
    let config = read(
        "client.id=app send.buffer.bytes=-1 receive.buffer.bytes=4096 linger.ms=7 compression.type=zstd \
         compression.zstd.level=9 transactional.id=t group.id=g auto.offset.reset=latest \
         isolation.level=read_committed group.protocol=classic partition.assignment.strategy=cooperative-sticky",
    )
    .unwrap();

    let channel = config.client.channel;
    assert_eq!(channel.client_id, "app");
    assert_eq!(channel.send_buffer_bytes, None);
    assert_eq!(channel.receive_buffer_bytes, Some(4096));

    let producer = config.producer;
    assert_eq!(producer.linger, Duration::from_millis(7));
    assert_eq!(producer.compression.codec, Codec::Zstd);
    assert_eq!(producer.compression.level, Some(9));
    assert_eq!(
        producer.transactional.unwrap().timeout,
        TRANSACTION_TIMEOUT_DEFAULT
    );

    let group = config.group_consumer;
    assert_eq!(group.protocol, GroupProtocol::ClassicCooperative);
    assert_eq!(
        group.auto_commit_interval,
        Some(AUTO_COMMIT_INTERVAL_DEFAULT)
    );
    assert_eq!(group.start, Start::Latest);
    assert_eq!(group.consumer.offset_reset, OffsetResetPolicy::Latest);
    assert_eq!(group.consumer.isolation, Isolation::ReadCommitted);
}

#[test]
fn invalid_or_ineffective_property_is_rejected_by_name() {
    for (text, rejected) in [
        ("linger=5", "linger"),
        ("linger.ms=-1", "linger.ms"),
        ("batch.size=big", "batch.size"),
        ("acks=2", "acks"),
        ("acks=1 enable.idempotence=true", "enable.idempotence"),
        ("acks=1 transactional.id=t", "transactional.id"),
        (
            "compression.type=gzip compression.gzip.level=0",
            "compression.gzip.level",
        ),
        (
            "compression.type=gzip compression.zstd.level=3",
            "compression.zstd.level",
        ),
        ("auto.offset.reset=none", "auto.offset.reset"),
        (
            "enable.auto.commit=false auto.commit.interval.ms=1",
            "auto.commit.interval.ms",
        ),
        (
            "group.protocol=consumer partition.assignment.strategy=range",
            "partition.assignment.strategy",
        ),
        // Without `security.protocol`, the connection would not be encrypted.
        ("ssl.truststore.location=ca.pem", "ssl.truststore.location"),
    ] {
        let error = read(text).unwrap_err();
        assert!(
            matches!(&error, Error::Config { name, .. } if name == rejected),
            "{text}: {error}"
        );
    }
}
