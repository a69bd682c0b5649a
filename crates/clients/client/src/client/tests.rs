use super::{Arc, BrokerNode, CONNECT_WARNING_DELAY, PoolId};
use crate::testing::{TOPIC, with_broker};
use crate::{Admin, Error, NewTopic, Producer, ProducerOptions, ProducerRecord};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::Instant;

/// Regression test: when a broker advertised an unreachable address, the client retried silently for half a minute.
#[tokio::test(start_paused = true)]
async fn unreachable_advertised_address_fails_immediately() {
    // Bind the socket without listening on it, so that connections are refused and no other process can take the port.
    let nowhere = TcpSocket::new_v4().expect("the socket should be created");
    nowhere
        .bind("127.0.0.1:0".parse().expect("the address should parse"))
        .expect("the socket should bind");
    let address = nowhere.local_addr().expect("bound");
    with_broker(
        1,
        |state| state.advertised_address = Some(address),
        async |client, _| {
            let started = Instant::now();
            let topic = NewTopic {
                name: "new".to_owned(),
                ..NewTopic::default()
            };
            let result = Admin::new(client.clone())
                .create_topic(&topic, false)
                .await
                .expect_err("the advertised address should be unreachable");
            let Error::AdvertisedUnreachable(advertised) = &result else {
                panic!("{result}")
            };
            assert_eq!(
                (advertised.broker, &*advertised.address),
                (1, &*address.to_string())
            );
            assert_ne!(advertised.metadata_source, advertised.address);
            let sentence = result.to_string();
            assert!(
                sentence.contains("broker 1 advertises 127.0.0.1:")
                    && sentence.contains("advertised.listeners"),
                "{sentence}"
            );

            let producer = Producer::new(client, ProducerOptions::default()).await;
            let sent = match producer {
                Ok(producer) => {
                    producer
                        .send(TOPIC, &ProducerRecord::default())
                        .await
                        .expect("the record should be buffered");
                    producer.flush().await
                }
                Err(error) => Err(error),
            };
            assert!(
                matches!(&sent, Err(Error::AdvertisedUnreachable(_))),
                "{sent:?}"
            );
            assert!(
                started.elapsed() < CONNECT_WARNING_DELAY,
                "{:?}",
                started.elapsed()
            );
        },
    )
    .await;
}

/// Regression test: when another service was listening at a broker's advertised address, the client retried for half a
/// minute, because the TCP connection succeeded.
#[tokio::test(start_paused = true)]
async fn advertised_address_of_non_kafka_service_fails_immediately() {
    let other = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("the socket should bind");
    let address = other.local_addr().expect("bound");
    let web_server = async {
        while let Ok((mut stream, _)) = other.accept().await {
            stream
                .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                .await
                .expect("the HTTP response should be sent");
        }
    };
    with_broker(
        1,
        |state| state.advertised_address = Some(address),
        async |client, _| {
            let admin = Admin::new(client);
            let topic = NewTopic { name: "new".to_owned(), ..NewTopic::default() };
            let error = tokio::select! {
                created = admin.create_topic(&topic, false) => created.expect_err("a non-Kafka service should cause an error"),
                () = web_server => panic!("the web server should run forever"),
            };
            assert!(
                matches!(&error, Error::AdvertisedUnreachable(advertised) if advertised.is_broker_running),
                "{error}"
            );
        },
    )
    .await;
}

/// Regression test: the client blamed `advertised.listeners` for a broker that was down or frozen.
#[tokio::test(start_paused = true)]
async fn advertised_address_is_not_blamed_unless_the_broker_is_known_to_run() {
    let stopped = TcpSocket::new_v4().expect("the socket should be created");
    stopped
        .bind("127.0.0.1:0".parse().expect("the address should parse"))
        .expect("the socket should bind");
    let port = stopped.local_addr().expect("bound").port().into();
    with_broker(
        1,
        |_| {},
        async |client, _| {
            let broker = BrokerNode {
                id: 9,
                port,
                ..client.metadata().brokers[&1].clone()
            };
            Arc::make_mut(&mut client.inner.metadata.lock().cluster)
                .brokers
                .insert(9, broker);
            let Err(error) = client.channel(PoolId::SHARED, 9).await else {
                panic!("broker 9 should be unreachable")
            };
            let message = error.to_string();
            assert!(
                message.contains("down or frozen") && !message.contains("advertised.listeners"),
                "{message}"
            );
        },
    )
    .await;
}

#[tokio::test]
async fn unresponsive_broker_does_not_delay_connections_to_other_brokers() {
    let frozen = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("the socket should bind");
    let port = frozen.local_addr().expect("bound").port().into();
    with_broker(
        1,
        |_| {},
        async |client, _| {
            let broker = BrokerNode { id: 9, port, ..client.metadata().brokers[&1].clone() };
            Arc::make_mut(&mut client.inner.metadata.lock().cluster).brokers.insert(9, broker);
            tokio::select! {
                biased;
                _ = client.channel(PoolId::SHARED, 9) => panic!("broker 1 should not have waited for broker 9"),
                connected = client.channel(PoolId::SHARED, 1) => drop(connected.expect("broker 1 should respond")),
            }
        },
    )
    .await;
}
