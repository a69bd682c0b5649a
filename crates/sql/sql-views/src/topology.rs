//! Runs a view as a streams application.
//!
//! ```text
//!  source partitions      one task each           one partition            one task
//!  ───────────────►  decode, filter, project ──► changes topic ──► joins, groups, .. ──► the view's topic
//!                                                                        │
//!                                                                    changelog
//! ```
//!
//! A view therefore has two internal topics, whatever its query, and no assumption about how its sources are
//! partitioned. A view without state has only the first stage, which then writes to the view's topic.

mod changes;
mod result_writer;
mod source_stage;
mod stage_context;
mod stateful_stage;

use crate::view::View;
use source_stage::SourceStage;
use sql_planner::Source;
use stage_context::Bytes;
use stateful_stage::StatefulStage;
use std::collections::BTreeSet;
use std::sync::Arc;
use streams_dsl::{KStream, StreamsBuilder};

/// The name of the topic between the two stages, without the application ID and the runtime's suffix.
const CHANGES_NAME: &str = "changes";
const STORE_NAME: &str = "state";

type Records = KStream<Vec<u8>, Bytes>;

/// Returns the internal topic from which the stateful task of the view that runs as `application` reads.
#[must_use]
pub fn changes_topic(application: &str) -> String {
    format!("{application}-{CHANGES_NAME}-repartition")
}

/// Adds the stages of `view` to a topology: one that reads each source topic and, if the view has state, one that
/// computes its result.
pub(crate) fn define(builder: &StreamsBuilder, view: &Arc<View>, result: &Arc<Source>) {
    let topics: BTreeSet<&str> = view
        .sources
        .iter()
        .map(|source| source.topic.as_str())
        .collect();

    let read = |topic: &str| -> Records {
        let view = Arc::clone(view);
        let result = Arc::clone(result);
        let records: Records = builder.stream(topic);

        let topic = topic.to_owned();
        records.process(&[], move || {
            SourceStage::new(Arc::clone(&view), Arc::clone(&result), &topic)
        })
    };
    let rows = topics
        .into_iter()
        .map(read)
        .reduce(|all, next| all.merge(&next));
    let rows = rows.expect("a view should have a source");

    if view.plan.is_stateless() {
        rows.to(&result.topic);
        return;
    }

    let store = builder.key_value_store(STORE_NAME);
    let stage = {
        let view = Arc::clone(view);
        let result = Arc::clone(result);
        move || StatefulStage::new(Arc::clone(&view), Arc::clone(&result), store.clone())
    };
    // One task runs all operators with state, so the partitioning of the sources does not matter.
    rows.gather(CHANGES_NAME)
        .process(&[STORE_NAME], stage)
        .to(&result.topic);
}
