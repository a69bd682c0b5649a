//! Checks at compile time that the futures of the public API can move between threads, as `tokio::spawn` requires.
//! These functions are never called.

#![expect(dead_code, reason = "compiling the functions is the test")]

use crate::{
    Admin, Client, ClientOptions, Consumer, GroupConsumer, GroupMetadata, Isolation, Producer,
    ProducerOptions, ProducerRecord, ShareConsumer, Start,
};
use std::collections::BTreeMap;
use std::time::Duration;

fn is_send(_: impl Future + Send) {}

fn any<T>() -> T {
    unreachable!("no check is run")
}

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
    is_send(consumer.next_record());
    is_send(consumer.seek("", 0, Start::Earliest));
    is_send(consumer.commit(&BTreeMap::new()));
    is_send(consumer.leave());
}

fn share_consumer(mut consumer: ShareConsumer) {
    is_send(consumer.poll());
    is_send(consumer.leave());
}

fn admin(admin: &Admin) {
    is_send(admin.abort_in_partition(any()));
    is_send(admin.acls(any()));
    is_send(admin.add_controller(any(), any()));
    is_send(admin.alter_configs(any(), any()));
    is_send(admin.alter_mirror(any(), any()));
    is_send(admin.alter_quotas(any(), any()));
    is_send(admin.alter_share_offsets(any(), any()));
    is_send(admin.api_versions(any()));
    is_send(admin.broker_status(any(), any()));
    is_send(admin.build_authorizer());
    is_send(admin.cluster_authorized_operations());
    is_send(admin.cluster_backup(any()));
    is_send(admin.commit_group_offsets(any(), any()));
    is_send(admin.commit_member_offsets(any(), any()));
    is_send(admin.group_authorized_operations(any()));
    is_send(admin.create_acls(any()));
    is_send(admin.create_partitions(any(), any(), any()));
    is_send(admin.create_token(any(), any(), any()));
    is_send(admin.create_topic(any(), any()));
    is_send(admin.delete_acls(any()));
    is_send(admin.delete_group(any()));
    is_send(admin.delete_group_offsets(any(), any()));
    is_send(admin.delete_records(any(), any(), any()));
    is_send(admin.delete_scram_credential(any(), any()));
    is_send(admin.delete_share_offsets(any(), any()));
    is_send(admin.delete_topic(any()));
    is_send(admin.describe_cluster());
    is_send(admin.describe_configs(any()));
    is_send(admin.describe_controller_configs(any(), any()));
    is_send(admin.describe_group(any(), any()));
    is_send(admin.describe_group_with(any(), any()));
    is_send(admin.describe_log_dirs(any()));
    is_send(admin.describe_mirrors(any()));
    is_send(admin.describe_producers(any(), any()));
    is_send(admin.describe_quorum());
    is_send(admin.describe_topic(any()));
    is_send(admin.describe_topic_config(any(), any()));
    is_send(admin.describe_topic_log_dirs(any(), any()));
    is_send(admin.describe_transaction(any()));
    is_send(admin.elect_leaders(any(), any()));
    is_send(admin.end_token(any()));
    is_send(admin.features());
    is_send(admin.find_hanging_transactions(any(), any()));
    is_send(admin.group_lag(any()));
    is_send(admin.group_offsets(any(), any()));
    is_send(admin.list_groups(any(), any()));
    is_send(admin.list_groups_with_lag(any(), any(), any()));
    is_send(admin.list_topics());
    is_send(admin.list_transactions(any()));
    is_send(admin.plan_unclean_elections(any()));
    is_send(admin.quotas());
    is_send(admin.reassign(any()));
    is_send(admin.reassignments());
    is_send(admin.remove_controller(any()));
    is_send(admin.renew_token(any(), any()));
    is_send(admin.replace_scram_password(any(), any(), any(), any()));
    is_send(admin.revoke_scram_logins(any(), any(), any()));
    is_send(admin.reset_streams_application(any()));
    is_send(admin.restore_metadata(any()));
    is_send(admin.scram_hashes(any()));
    is_send(admin.scram_users());
    is_send(admin.set_scram_password(any(), any(), any()));
    is_send(admin.share_offsets(any()));
    is_send(admin.streams_internal_topics(any()));
    is_send(admin.take_cluster_backup());
    is_send(admin.terminate_transaction(any()));
    is_send(admin.tokens(any()));
    is_send(admin.topic_authorized_operations(any()));
    is_send(admin.unregister_broker(any()));
    is_send(admin.update_features(any(), any(), any()));
}
