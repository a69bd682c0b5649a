use super::RequestTrace;
use crate::request::throttle::{ClientQuotaManager, RequestAccounting};
use config::{NodeConfig, Properties};
use network::SendObserver;
use protocol::ApiKey;
use protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use telemetry::RequestPhase;
use test_util::ManualClock;
use types::{Clock, MonotonicTime};

const NODE_CONFIG: &str = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092\nlog.dirs=/d\n";

struct Fixture {
    clock: Arc<ManualClock>,
    accounting: Rc<RequestAccounting>,
}

impl Fixture {
    fn new() -> Fixture {
        let startup =
            NodeConfig::from_properties(&Properties::parse(NODE_CONFIG)).expect("a valid config");
        let clock = Arc::new(ManualClock::default());
        let accounting = Rc::new(RequestAccounting {
            clock: Arc::clone(&clock) as _,
            metrics: Arc::default(),
            quotas: Arc::new(ClientQuotaManager::new(&startup.config)),
        });

        Fixture { clock, accounting }
    }

    /// Starts a request that has been queued for a second.
    fn start(&self, key: ApiKey) -> RequestTrace {
        let accounting = Rc::clone(&self.accounting);
        RequestTrace::start(
            accounting,
            Some(key),
            100,
            Duration::from_secs(1),
            self.clock.monotonic(),
        )
    }

    /// Returns the samples of a metric, without its name.
    fn samples(&self, metric: &str) -> Vec<String> {
        let text = self
            .accounting
            .metrics
            .render(&|key| ApiKey::from_code(key).map(ApiKey::name));
        text.lines()
            .filter_map(|line| line.strip_prefix(metric))
            .map(str::to_owned)
            .collect()
    }
}

#[test]
fn phases_add_up_to_the_time_in_the_node() {
    let fixture = Fixture::new();
    let trace = fixture.start(ApiKey::Produce);

    fixture.clock.advance(2_000);
    trace.enter(RequestPhase::Sync);
    trace.on_deferred();

    fixture.clock.advance(7_000);
    trace.enter_at(
        RequestPhase::Replication,
        MonotonicTime(0).plus_millis(5_000),
    );
    trace.on_response_ready(false);

    fixture.clock.advance(5_000);
    trace.on_sent();
    assert_eq!(trace.latency(), Duration::from_secs(15));

    fixture.clock.advance(60_000);
    drop(trace);
    assert_eq!(
        fixture.samples("thalweg_request_phase_seconds_sum"),
        [
            r#"{api="Produce",phase="queue"} 1.0"#,
            r#"{api="Produce",phase="append"} 2.0"#,
            r#"{api="Produce",phase="sync"} 3.0"#,
            r#"{api="Produce",phase="replication"} 4.0"#,
            r#"{api="Produce",phase="send"} 5.0"#,
        ]
    );
}

#[test]
fn request_of_a_client_that_gives_up_is_measured() {
    let fixture = Fixture::new();
    let trace = fixture.start(ApiKey::Produce);
    trace.enter(RequestPhase::Sync);

    fixture.clock.advance(30_000);
    drop(trace);

    let samples = fixture.samples("thalweg_request_phase_seconds_sum");
    assert_eq!(
        samples.last().map(String::as_str),
        Some(r#"{api="Produce",phase="sync"} 30.0"#)
    );
}

#[test]
fn wait_counts_as_slowness_unless_the_client_has_asked_for_it() {
    for (key, expected_seconds) in [(ApiKey::Fetch, 1), (ApiKey::OffsetCommit, 10)] {
        let fixture = Fixture::new();
        let trace = fixture.start(key);

        trace.on_deferred();
        fixture.clock.advance(9_000);
        trace.on_response_ready(false);

        assert_eq!(
            trace.latency(),
            Duration::from_secs(expected_seconds),
            "{key:?}"
        );
    }
}

#[test]
fn each_error_code_of_a_response_is_counted_once() {
    let partition = |error_code| PartitionProduceResponse {
        error_code,
        ..PartitionProduceResponse::default()
    };
    let topic = TopicProduceResponse {
        partition_responses: [6, 0, 6, 2, 30_000].map(partition).into(),
        ..TopicProduceResponse::default()
    };
    let response = ProduceResponse {
        responses: vec![topic],
        ..ProduceResponse::default()
    };

    let fixture = Fixture::new();
    fixture.start(ApiKey::Produce).record_error_codes(&response);

    assert_eq!(
        fixture.samples("thalweg_response_errors_total"),
        [
            r#"{api="Produce",error="UNKNOWN_SERVER_ERROR"} 1"#,
            r#"{api="Produce",error="CORRUPT_MESSAGE"} 1"#,
            r#"{api="Produce",error="NOT_LEADER_OR_FOLLOWER"} 1"#,
        ]
    );
}
