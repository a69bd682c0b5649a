use super::{Clearance, TopicOrigins};
use crate::stored_state::{COMMAND_TOPIC, StoredQuery};
use client::{ClusterMetadata, PartitionMetadata, TopicMetadata};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Uuid;

const ORIGINAL_ID: Uuid = Uuid(7);

#[derive(Clone, Copy)]
enum Topic {
    Original,
    /// Another topic of this cluster with the same name.
    Unrelated,
    Mirrored,
    Promoted,
    Missing,
}

/// Returns a query from the topic `in` to the topic `out`, as a build without generations has stored it.
fn query() -> StoredQuery {
    let id = ORIGINAL_ID.to_string();
    let record = serde_json::json!({
        "id": "CSAS_OUT_2", "statement": "", "into": "OUT", "topic": "out", "reads": ["IN"],
        "application": "sql-CSAS_OUT_2", "begun_ms": 0, "is_paused": false, "declarations": [], "settings": {},
        "layout": "", "topic_ids": { "in": id, "out": id },
    });

    serde_json::from_value(record).expect("the record should load")
}

fn origins(catalog: Topic, source: Topic, result: Topic) -> TopicOrigins {
    let mut metadata = ClusterMetadata::default();
    let mut mirrors = BTreeMap::new();

    for (name, topic) in [(COMMAND_TOPIC, catalog), ("in", source), ("out", result)] {
        let leader_epoch = match topic {
            Topic::Original | Topic::Unrelated => 3,
            Topic::Mirrored => 101_000,
            Topic::Promoted => 201_000,
            Topic::Missing => continue,
        };
        let id = match topic {
            Topic::Original => ORIGINAL_ID,
            _ => Uuid(8),
        };
        if matches!(topic, Topic::Mirrored) {
            mirrors.insert(name.to_owned(), "m".to_owned());
        }

        let partition = PartitionMetadata {
            partition: 0,
            leader: 1,
            leader_epoch,
            replicas: vec![1],
            isr: vec![1],
            offline: Vec::new(),
        };
        let described = TopicMetadata {
            name: name.to_owned(),
            id,
            internal: false,
            partitions: vec![partition],
        };
        metadata.topics.insert(name.to_owned(), described);
    }

    TopicOrigins {
        metadata: Arc::new(metadata),
        mirrors,
    }
}

#[test]
fn query_runs_only_with_all_of_its_topics_writable_and_present() {
    use Topic::{Mirrored, Missing, Original, Promoted, Unrelated};

    let cases = [
        (Original, Original, Original, "run"),
        // A standby with its own catalog can query the mirrored topics.
        (Original, Mirrored, Original, "run"),
        (Promoted, Promoted, Promoted, "run"),
        (
            Mirrored,
            Promoted,
            Promoted,
            "waits until mirror m has made topic _thalweg_sql writable",
        ),
        (
            Promoted,
            Mirrored,
            Promoted,
            "waits until mirror m has made topic in writable",
        ),
        (
            Promoted,
            Promoted,
            Mirrored,
            "waits until mirror m has made topic out writable",
        ),
        // A failback without the catalog.
        (
            Original,
            Mirrored,
            Mirrored,
            "waits until mirror m has made topic out writable",
        ),
        (Promoted, Promoted, Missing, "topic out does not exist here"),
        (Promoted, Promoted, Unrelated, "topic out is not a copy"),
        (Promoted, Unrelated, Promoted, "topic in is not a copy"),
    ];

    for (catalog, source, result, expected) in cases {
        let outcome = match origins(catalog, source, result).clearance(&query()) {
            Clearance::Run(_) => "run".to_owned(),
            Clearance::ReadOnly(reason) | Clearance::Incomplete(reason) => reason,
        };

        assert!(outcome.contains(expected), "{outcome} lacks {expected}");
    }
}

#[test]
fn query_that_was_created_after_a_cutover_has_not_moved() {
    let origins = origins(Topic::Promoted, Topic::Mirrored, Topic::Original);

    let mut query = query();
    query.catalog_generation = origins.catalog_generation();

    assert!(matches!(origins.clearance(&query), Clearance::Run(_)));
}

#[test]
fn deleted_source_or_result_is_named() {
    use Topic::{Missing, Original, Promoted, Unrelated};

    for (source, result, expected) in [
        (Original, Original, None),
        (Promoted, Promoted, None),
        (Missing, Original, Some("source topic in was deleted")),
        (
            Unrelated,
            Missing,
            Some("source topic in was deleted and created again"),
        ),
        (Original, Missing, Some("result topic out was deleted")),
        (
            Original,
            Unrelated,
            Some("result topic out was deleted and created again"),
        ),
    ] {
        let error = origins(Original, source, result).find_deleted_topic(&query());

        let problem = error.as_ref().and_then(|error| error.split(';').next());
        assert_eq!(problem, expected);
    }
}
