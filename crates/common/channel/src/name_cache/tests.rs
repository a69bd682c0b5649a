use super::*;
use std::sync::mpsc::{SyncSender, sync_channel};

fn address(last: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, last], 0))
}

/// Returns a cache whose lookups each block until the test sends their result.
fn scripted_cache() -> (Arc<NameCache>, SyncSender<io::Result<Vec<SocketAddr>>>) {
    let (results, receiver) = sync_channel(1);
    let receiver = Mutex::new(receiver);
    (
        NameCache::new(Box::new(move |_| {
            receiver.lock().recv().map_err(io::Error::other)?
        })),
        results,
    )
}

/// Waits until the lookup in progress, if any, has finished.
async fn wait_for_lookup(cache: &NameCache) {
    let finished = cache.state.lock().names["node"]
        .in_progress
        .as_ref()
        .map(|(_, finished)| finished.subscribe());
    if let Some(mut finished) = finished {
        finished
            .changed()
            .await
            .expect_err("the sender should only be dropped");
    }
}

fn expire_result(cache: &NameCache) {
    cache
        .state
        .lock()
        .names
        .get_mut("node")
        .unwrap()
        .finished_at = None;
}

#[tokio::test]
async fn callers_share_one_lookup_that_outlives_them() {
    let (cache, results) = scripted_cache();
    for _ in 0..3 {
        assert!(
            tokio::time::timeout(Duration::from_millis(1), cache.resolve("node"))
                .await
                .is_err()
        );
    }
    assert_eq!(cache.state.lock().threads, 1);
    results.send(Ok(vec![address(1)])).unwrap();
    assert_eq!(cache.resolve("node").await.unwrap(), [address(1)]);
}

#[tokio::test]
async fn cached_addresses_are_used_while_lookups_are_slow_or_fail() {
    let (cache, results) = scripted_cache();
    results.send(Ok(vec![address(1)])).unwrap();
    cache.resolve("node").await.unwrap();
    expire_result(&cache);
    assert_eq!(
        cache.resolve("node").await.unwrap(),
        [address(1)],
        "the second lookup is still blocked"
    );
    results
        .send(Err(io::Error::other("no name server")))
        .unwrap();
    wait_for_lookup(&cache).await;
    expire_result(&cache);
    assert_eq!(cache.resolve("node").await.unwrap(), [address(1)]);
    results.send(Ok(vec![address(2)])).unwrap();
    wait_for_lookup(&cache).await;
    assert_eq!(cache.resolve("node").await.unwrap(), [address(2)]);
}

#[test]
fn addresses_keep_their_order_and_are_dropped_after_prolonged_failure() {
    let (mut name, now) = (CachedName::default(), Instant::now());
    name.finish_lookup("node", Ok(vec![address(2), address(1)]), now);
    name.finish_lookup("node", Ok(vec![address(3), address(1), address(2)]), now);
    name.finish_lookup("node", Ok(Vec::new()), now);
    assert_eq!(name.addresses, [2, 1, 3].map(address));
    name.finish_lookup("node", Ok(Vec::new()), now + MAX_FAILURE_TIME);
    assert!(name.addresses.is_empty());
}

#[test]
fn full_cache_evicts_the_oldest_name() {
    let (mut state, now) = (CacheState::default(), Instant::now());
    for index in 0..MAX_NAMES {
        let finished_at = Some(now + Duration::from_secs(u64::from(index != 7)));
        state.names.insert(
            index.to_string(),
            CachedName {
                finished_at,
                ..CachedName::default()
            },
        );
    }
    state.make_room_for("new").unwrap();
    assert_eq!(
        (state.names.len(), state.names.contains_key("7")),
        (MAX_NAMES - 1, false)
    );
}
