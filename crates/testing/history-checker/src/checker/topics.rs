//! Checks topic existence. A topic must be listed after its creation is acknowledged and absent after its deletion is
//! acknowledged. While either is in flight, both outcomes are valid.

use super::{AnomalyKind, CheckReport};
use crate::events::{Event, OperationInterval};
use std::collections::BTreeMap;

#[derive(Default)]
struct TopicLifecycle {
    created: Option<(OperationInterval, bool)>,
    deleted: Option<(OperationInterval, bool)>,
}

pub(super) fn check_topic_existence(history: &[Event], report: &mut CheckReport) {
    let mut topics: BTreeMap<&str, TopicLifecycle> = BTreeMap::new();
    for event in history {
        if let Event::Topic {
            span,
            name,
            deleted,
            acked,
        } = event
        {
            let known = topics.entry(name).or_default();
            *(if *deleted {
                &mut known.deleted
            } else {
                &mut known.created
            }) = Some((*span, *acked));
        }
    }
    for event in history {
        let Event::Topics { span, names } = event else {
            continue;
        };
        for (name, known) in &topics {
            let is_due = known
                .created
                .is_some_and(|(done, acked)| acked && done.completed_at < span.invoked_at);
            let may_be_deleted = known
                .deleted
                .is_some_and(|(done, _)| done.invoked_at < span.completed_at);
            if is_due && !may_be_deleted && !names.iter().any(|found| found == name) {
                report.add_anomaly(AnomalyKind::TopicLost, || (*name).to_owned());
            }
        }
        for name in names {
            let known = topics.get(name.as_str());
            let was_requested = known.is_some_and(|known| {
                known
                    .created
                    .is_some_and(|(done, _)| done.invoked_at < span.completed_at)
            });
            let is_deleted = known
                .and_then(|known| known.deleted)
                .is_some_and(|(done, acked)| acked && done.completed_at < span.invoked_at);
            if !was_requested || is_deleted {
                report.add_anomaly(AnomalyKind::UnexpectedTopic, || name.clone());
            }
        }
    }
}
