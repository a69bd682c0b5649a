//! Checks at compile time that the futures of the public API can move between threads, as `tokio::spawn` requires.
//! These functions are never called.

#![expect(dead_code, reason = "compiling the functions is the test")]

use crate::{
    Admin, Client, ClientOptions, ConfigResource, Consumer, GroupConsumer, GroupMetadata,
    Isolation, NewTopic, Producer, ProducerOptions, ProducerRecord, ShareConsumer, Start,
};
use std::collections::BTreeMap;
use std::time::Duration;

fn is_send(_: impl Future + Send) {}

fn client(client: &Client) {
    is_send(Client::connect("", ClientOptions::default()));
    is_send(client.refresh_all());
    is_send(client.refresh_topics(&[]));
    is_send(client.list_offsets(&[], 0, Isolation::default()));
    is_send(client.offset_range("", 0, Isolation::default()));
}

fn producer(client: Client, producer: &Producer, member: &GroupMetadata) {
    is_send(Producer::new(client, ProducerOptions::default()));
    is_send(async {
        producer
            .send("", &ProducerRecord::default())
            .await?
            .wait()
            .await
    });
    is_send(producer.flush());
    is_send(producer.commit_offsets(member, &BTreeMap::new()));
    is_send(producer.commit());
    is_send(producer.abort());
}

fn consumer(consumer: &mut Consumer) {
    is_send(consumer.assign("", 0, Start::Earliest));
    is_send(consumer.poll_with_timeout(Duration::ZERO));
    is_send(consumer.reachable_end("", 0, 0));
}

fn group_consumer(mut consumer: GroupConsumer) {
    is_send(consumer.poll());
    is_send(consumer.commit(&BTreeMap::new()));
    is_send(consumer.leave());
}

fn share_consumer(mut consumer: ShareConsumer) {
    is_send(consumer.poll());
    is_send(consumer.leave());
}

fn admin(admin: &Admin, topic: &NewTopic, resource: &ConfigResource) {
    is_send(admin.create_topic(topic, false));
    is_send(admin.delete_topic(""));
    is_send(admin.list_topics());
    is_send(admin.describe_topic(""));
    is_send(admin.create_partitions("", 1, false));
    is_send(admin.delete_records("", 0, 0));
    is_send(admin.describe_configs(resource));
    is_send(admin.alter_configs(resource, &BTreeMap::new()));
    is_send(admin.group_offsets("", Isolation::default()));
}
