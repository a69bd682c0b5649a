use super::*;

fn remote_addr(ip: &str) -> SocketAddr {
    SocketAddr::new(ip.parse().expect("the address should parse"), 1)
}

/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test]
async fn connection_is_rejected_while_its_address_is_at_per_ip_limit() {
    let overrides = BTreeMap::from([("10.0.0.9".parse().expect("the address should parse"), 3)]);
    let quotas = ConnectionQuotas::new(QuotaLimits {
        max_connections_per_ip: 1,
        per_ip_overrides: overrides,
        ..QuotaLimits::default()
    });
    let first = quotas
        .admit(remote_addr("10.0.0.1"), ListenerRole::Client)
        .await
        .expect("the first connection from an address should be admitted");
    assert!(
        quotas
            .admit(remote_addr("10.0.0.1"), ListenerRole::Client)
            .await
            .is_err()
    );
    assert!(
        quotas
            .admit(remote_addr("::ffff:10.0.0.1"), ListenerRole::Client)
            .await
            .is_err(),
        "the IPv4-mapped form should count as the same address"
    );
    let other = quotas
        .admit(remote_addr("10.0.0.2"), ListenerRole::Client)
        .await;
    assert!(other.is_ok());
    drop(first);
    assert!(
        quotas
            .admit(remote_addr("10.0.0.1"), ListenerRole::Client)
            .await
            .is_ok()
    );
    let mut permits = Vec::new();
    for _ in 0..3 {
        permits.push(
            quotas
                .admit(remote_addr("10.0.0.9"), ListenerRole::Client)
                .await
                .expect("connections within the override should be admitted"),
        );
    }
    assert!(
        quotas
            .admit(remote_addr("10.0.0.9"), ListenerRole::Client)
            .await
            .is_err()
    );
}

/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test]
async fn connection_waits_for_slot_at_max_connections() {
    let quotas = ConnectionQuotas::new(QuotaLimits {
        connections_max: 1,
        ..QuotaLimits::default()
    });
    let first = quotas
        .admit(remote_addr("10.0.0.1"), ListenerRole::Client)
        .await
        .expect("room");
    let mut second = Box::pin(quotas.admit(remote_addr("10.0.0.2"), ListenerRole::Client));
    assert!(
        std::future::poll_fn(|cx| std::task::Poll::Ready(second.as_mut().poll(cx).is_pending()))
            .await
    );
    drop(first);
    assert!(second.await.is_ok());
    assert_eq!(quotas.connection_count(), 0);
}

fn admits_now(quotas: &ConnectionQuotas, ip: &str, role: ListenerRole) -> bool {
    matches!(
        quotas.try_admit(remote_addr(ip).ip(), role),
        AdmissionDecision::Admitted
    )
}

#[test]
fn clients_at_max_connections_do_not_lock_out_other_nodes() {
    let quotas = ConnectionQuotas::new(QuotaLimits {
        connections_max: 1,
        ..QuotaLimits::default()
    });
    let roles = [
        ListenerRole::Client,
        ListenerRole::InterBroker,
        ListenerRole::Controller,
    ];
    assert_eq!(
        roles.map(|role| admits_now(&quotas, "10.0.0.1", role)),
        [true, true, true]
    );
    assert_eq!(
        roles.map(|role| admits_now(&quotas, "10.0.0.1", role)),
        [false, true, false]
    );
}

#[test]
fn shared_listener_at_max_connections_admits_a_bounded_number_of_broker_connections() {
    let broker_hosts = vec!["10.0.0.2".to_owned()];
    let quotas = ConnectionQuotas::new(QuotaLimits {
        connections_max: 1,
        broker_hosts,
        ..QuotaLimits::default()
    });
    assert!(admits_now(&quotas, "10.0.0.1", ListenerRole::Shared));
    let second_client = quotas.try_admit(remote_addr("10.0.0.1").ip(), ListenerRole::Shared);
    assert!(
        matches!(second_client, AdmissionDecision::Rejected(_)),
        "a waiting client would block the acceptor"
    );
    let admitted = (0..100)
        .filter(|_| admits_now(&quotas, "10.0.0.2", ListenerRole::Shared))
        .count();
    assert_eq!(admitted, EXTRA_CONNECTIONS_PER_BROKER);
}

#[tokio::test]
async fn override_for_a_host_name_applies_to_its_addresses() {
    let per_host_overrides = vec![("localhost".to_owned(), 1)];
    let quotas = ConnectionQuotas::new(QuotaLimits {
        max_connections_per_ip: 0,
        per_host_overrides,
        ..QuotaLimits::default()
    });
    let addresses = NameCache::system()
        .resolve("localhost")
        .await
        .expect("the name should resolve");
    let local = addresses[0].ip().to_string();
    let admitted = ["10.0.0.1", local.as_str(), local.as_str()]
        .map(|ip| admits_now(&quotas, ip, ListenerRole::Client));
    assert_eq!(admitted, [false, true, false]);
}
