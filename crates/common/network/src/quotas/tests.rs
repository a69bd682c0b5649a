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
    let first =
        quotas.admit(remote_addr("10.0.0.1")).await.expect("the first connection from an address should be admitted");
    assert!(quotas.admit(remote_addr("10.0.0.1")).await.is_none());
    assert!(
        quotas.admit(remote_addr("::ffff:10.0.0.1")).await.is_none(),
        "the IPv4-mapped form should count as the same address"
    );
    let other = quotas.admit(remote_addr("10.0.0.2")).await;
    assert!(other.is_some());
    drop(first);
    assert!(quotas.admit(remote_addr("10.0.0.1")).await.is_some());
    let mut permits = Vec::new();
    for _ in 0..3 {
        permits.push(
            quotas.admit(remote_addr("10.0.0.9")).await.expect("connections within the override should be admitted"),
        );
    }
    assert!(quotas.admit(remote_addr("10.0.0.9")).await.is_none());
}

/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test]
async fn connection_waits_for_slot_at_max_connections() {
    let quotas = ConnectionQuotas::new(QuotaLimits { connections_max: 1, ..QuotaLimits::default() });
    let first = quotas.admit(remote_addr("10.0.0.1")).await.expect("room");
    let mut second = Box::pin(quotas.admit(remote_addr("10.0.0.2")));
    assert!(std::future::poll_fn(|cx| std::task::Poll::Ready(second.as_mut().poll(cx).is_pending())).await);
    drop(first);
    assert!(second.await.is_some());
    assert_eq!(quotas.connection_count(), 0);
}
