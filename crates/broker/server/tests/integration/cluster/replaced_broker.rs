//! A broker whose ID was taken over by another process.

use super::nodes::{Cluster, wait_until};
use crate::cluster::WAIT_TIMEOUT;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_registration_request::{BrokerRegistrationRequest, Feature};
use types::{NodeId, Uuid};

/// Regression test: the old process kept registering, and took its ID back as soon as its replacement was fenced.
#[tokio::test]
async fn replaced_broker_halts_instead_of_taking_its_id_back() {
    let cluster = Cluster::start_with("replaced", 2, 1, &[]);
    cluster.wait_ready().await;
    let (context, old) = (
        &cluster.running_node(1).broker().context,
        cluster.running_node(2),
    );
    let features = metadata::SUPPORTED_FEATURES.iter().map(|feature| Feature {
        name: feature.name.into(),
        min_supported_version: feature.min,
        max_supported_version: feature.max,
        ..Feature::default()
    });
    let replacement = BrokerRegistrationRequest {
        broker_id: 2,
        cluster_id: context.cluster_id.clone().into(),
        incarnation_id: Uuid(7),
        features: features.collect(),
        log_dirs: vec![Uuid(0x7777)],
        ..BrokerRegistrationRequest::default()
    };
    let fence = BrokerHeartbeatRequest {
        want_fence: true,
        ..old.broker().replica_manager.build_heartbeat_request(&[])
    };
    // A heartbeat of the old process may unfence it between the two requests.
    wait_until("the replacement is registered", async || {
        context
            .controller
            .send_request(2, &fence, WAIT_TIMEOUT)
            .await
            .expect("the broker should be fenced");
        context
            .controller
            .send_request(4, &replacement, WAIT_TIMEOUT)
            .await
            .is_ok_and(|reply| reply.error_code == 0)
    })
    .await;
    wait_until("the old process halts", async || {
        old.has_halted() && old.was_replaced()
    })
    .await;
    let reason = old
        .failure_reason()
        .expect("the node should report a failure");
    assert!(reason.starts_with("broker 2 has been replaced"), "{reason}");
    assert_eq!(
        context
            .image()
            .broker(NodeId(2))
            .map(|broker| broker.record.incarnation_id),
        Some(Uuid(7))
    );
}
