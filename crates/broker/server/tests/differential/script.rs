//! Sends the requests of the differential test. Each labeled request (a "step") is sent at every API version that can
//! encode it, and each response is recorded as one normalized line of text.

use crate::canonicalize::canonical_line;
use crate::connection::{ReconnectingConnection, RequestOutcome, decode_response_body};
use crate::response_details::{self, ResponseDetails};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::wire::{Encode, Request};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Instant;
use types::Uuid;

/// Sends test requests to a broker and records each response as a line of text, keyed by API name, request label and
/// version.
pub(crate) struct RequestScript {
    pub(crate) connection: ReconnectingConnection,
    pub(crate) lines: Vec<(String, i16, String)>,
    pub(crate) details: response_details::DetailsByStep,
    ids: BTreeMap<String, Uuid>,
}

impl RequestScript {
    pub(crate) fn new(address: &str) -> Self {
        Self {
            connection: ReconnectingConnection::new(address),
            lines: Vec::new(),
            details: response_details::DetailsByStep::new(),
            ids: BTreeMap::new(),
        }
    }

    /// Sends a test request at every stable API version, and records the responses under `label`.
    pub(crate) fn step_all_versions<R>(&mut self, label: &str, build_request: impl Fn(i16) -> R)
    where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        let versions = R::KEY
            .stable_versions()
            .expect("the API should be supported");
        self.step_versions(label, versions, build_request);
    }

    /// Sends a test request at each of the given API versions, and records the responses under `label`.
    pub(crate) fn step_versions<R>(
        &mut self,
        label: &str,
        versions: RangeInclusive<i16>,
        build_request: impl Fn(i16) -> R,
    ) where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        for version in versions {
            self.step(label, version, &build_request(version));
        }
    }

    /// Sends a test request at one API version, and records the response under `label`.
    pub(crate) fn step<R>(&mut self, label: &str, version: i16, request: &R)
    where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        self.step_with(label, version, request, |_| String::new());
    }

    /// Sends a test request at one API version, and records the response under `label`. The text that `also` extracts
    /// from the response is appended to the recorded line.
    #[expect(
        clippy::disallowed_methods,
        reason = "real time is used to detect early responses, which machine load cannot cause"
    )]
    pub(crate) fn step_with<R>(
        &mut self,
        label: &str,
        version: i16,
        request: &R,
        also: impl for<'r> FnOnce(&R::Response<'r>) -> String,
    ) where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        let sent_at = Instant::now();
        let line = match self.connection.send_and_receive(version, request) {
            RequestOutcome::Unencodable => return,
            RequestOutcome::Closed => "closed".to_owned(),
            RequestOutcome::TimedOut => "silent".to_owned(),
            RequestOutcome::Frame(frame) => {
                let after = sent_at.elapsed();
                let response = decode_response_body::<R>(version, &frame);
                let debug = format!("{response:?}");
                self.details.insert(
                    (format!("{}.{label}", R::KEY.name()), version),
                    ResponseDetails::new(&debug, version, after),
                );
                canonical_line(&debug, version) + &also(&response)
            }
        };
        self.record_response_line::<R>(label, version, line);
    }

    /// Records `line` as the response to the test request with this label and version.
    pub(crate) fn record_response_line<R: Request>(
        &mut self,
        label: &str,
        version: i16,
        line: String,
    ) {
        let name = R::KEY.name();
        self.lines.push((format!("{name}.{label}"), version, line));
    }

    /// Creates a topic as test setup and returns its ID. The response is not recorded for comparison with Kafka.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Uuid {
        let configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
            name: (*name).into(),
            value: Some((*value).into()),
            ..CreatableTopicConfig::default()
        });
        let topic = CreatableTopic {
            name: name.into(),
            num_partitions: partitions,
            replication_factor: 1,
            configs: configs.collect(),
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            ..CreateTopicsRequest::default()
        };
        let id = self.send_unrecorded(7, &request, |response| {
            assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0]);
            response.topics[0].topic_id
        });
        self.ids.insert(name.to_owned(), id);
        (0..partitions).for_each(|index| self.wait_for_leader(name, index));
        id
    }

    /// Returns a topic's ID, or zero if it was never created.
    pub(crate) fn topic_id(&self, name: &str) -> Uuid {
        self.ids.get(name).copied().unwrap_or(Uuid::ZERO)
    }

    /// Sends a request and extracts a value from the response. The response is not recorded for comparison with Kafka.
    pub(crate) fn send_unrecorded<R, T>(
        &mut self,
        version: i16,
        request: &R,
        find: impl for<'r> FnOnce(&R::Response<'r>) -> T,
    ) -> T
    where
        R: Request + Encode,
        for<'r> R::Response<'r>: Debug,
    {
        match self.connection.send_and_receive(version, request) {
            RequestOutcome::Frame(frame) => find(&decode_response_body::<R>(version, &frame)),
            other => panic!("{} got no response: {other:?}", R::NAME),
        }
    }

    /// Waits until a partition has a leader. A broker may acknowledge a new topic before all its partitions are online.
    fn wait_for_leader(&mut self, name: &str, partition_index: i32) {
        use protocol::messages::list_offsets_request::{
            ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
        };
        let partition = ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..ListOffsetsPartition::default()
        };
        let topic = ListOffsetsTopic {
            name: name.into(),
            partitions: vec![partition],
            ..ListOffsetsTopic::default()
        };
        let request = ListOffsetsRequest {
            topics: vec![topic],
            ..ListOffsetsRequest::default()
        };
        for _ in 0..1_000_000 {
            if self.send_unrecorded(7, &request, |response| {
                response.topics[0].partitions[0].error_code
            }) == 0
            {
                return;
            }
        }
        panic!("{name}-{partition_index} never got a leader");
    }
}

/// Formats the recorded responses as text, in the order in which the requests were sent. Consecutive API versions with
/// the same response are merged into one line.
pub(crate) fn format_transcript(lines: &[(String, i16, String)]) -> String {
    let mut steps: Vec<(&str, Vec<(i16, &str)>)> = Vec::new();
    let mut positions: BTreeMap<&str, usize> = BTreeMap::new();
    for (label, version, line) in lines {
        let at = *positions.entry(label).or_insert_with(|| {
            steps.push((label, Vec::new()));
            steps.len() - 1
        });
        steps[at].1.push((*version, line));
    }
    let mut out = String::new();
    for (label, versions) in steps {
        for same in versions.chunk_by(|one, next| one.1 == next.1 && one.0 + 1 == next.0) {
            let ((first, line), (last, _)) = (same[0], same[same.len() - 1]);
            let formatted = if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            };
            out.push_str(&format!("{label} v{formatted} {line}\n"));
        }
    }
    out
}

/// Parses the output of `format_transcript` into one response for each request label and API version.
pub(crate) fn parse_transcript(transcript: &str) -> BTreeMap<(String, i16), String> {
    let mut all = BTreeMap::new();
    for line in transcript.lines().filter(|line| !line.starts_with('#')) {
        let (label, rest) = line
            .split_once(" v")
            .expect("the line should have a label and versions");
        let (versions, line) = rest
            .split_once(' ')
            .expect("the line should have versions and a response");
        let (first, last) = versions.split_once('-').unwrap_or((versions, versions));
        let (first, last): (i16, i16) = (
            first.parse().expect("the version should be a number"),
            last.parse().expect("the version should be a number"),
        );
        for version in first..=last {
            let before = all.insert((label.to_owned(), version), line.to_owned());
            assert!(before.is_none(), "{label} v{version} appears twice");
        }
    }
    all
}
