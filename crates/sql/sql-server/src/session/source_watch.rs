//! Notices when a stream, table or view that a push query reads is dropped.

use crate::error::Error;
use crate::stored_state::StoredState;
use sql_planner::{Catalog, Source};
use std::sync::Arc;
use tokio::sync::watch;

/// Follows the declared sources of one query through the changes of the catalog.
pub(super) struct SourceWatch {
    changes: watch::Receiver<Option<Arc<StoredState>>>,
    /// The state in which `sources` were last found.
    seen: Arc<StoredState>,
    sources: Vec<Arc<Source>>,
}

impl SourceWatch {
    /// Starts from `seen`, the state in which the query was planned. Ignores the streams that were inferred for it.
    pub(super) fn new(
        changes: watch::Receiver<Option<Arc<StoredState>>>,
        seen: Arc<StoredState>,
        mut sources: Vec<Arc<Source>>,
    ) -> SourceWatch {
        sources.retain(|source| declaration_of(&seen.catalog, source).is_some());

        SourceWatch {
            changes,
            seen,
            sources,
        }
    }

    /// Waits until a source is dropped or the engine stops, and returns the error that ends the query.
    pub(super) async fn wait_for_drop(mut self) -> Error {
        loop {
            let current = self.changes.borrow_and_update().clone();
            let current = current.expect("the state should stay loaded");

            for source in &mut self.sources {
                let Some(successor) = follow(source, &self.seen.catalog, &current.catalog) else {
                    return Error::query("42P01", format!("{} was dropped", source.name));
                };
                *source = Arc::clone(successor);
            }
            self.seen = current;

            if self.changes.changed().await.is_err() {
                return Error::other("the engine is stopping");
            }
        }
    }
}

/// Returns what `source` has become in `after`. A rename shows as a new name for the same topic.
fn follow<'a>(source: &Source, before: &Catalog, after: &'a Catalog) -> Option<&'a Arc<Source>> {
    let is_renamed = |other: &&Arc<Source>| {
        other.topic == source.topic && declaration_of(before, other).is_none()
    };

    declaration_of(after, source).or_else(|| after.sources().find(is_renamed))
}

fn declaration_of<'a>(catalog: &'a Catalog, source: &Source) -> Option<&'a Arc<Source>> {
    let declared = catalog.source(&source.name)?;

    (declared.topic == source.topic).then_some(declared)
}

#[cfg(test)]
mod tests {
    use super::{Catalog, follow};

    #[test]
    fn source_is_followed_through_a_rename_but_not_to_another_stream_on_its_topic() {
        let mut before = Catalog::new(|| 0);
        for name in ["s", "twin"] {
            let with = "WITH (KAFKA_TOPIC = 't', FORMAT = 'JSON')";
            before
                .execute(&format!("CREATE STREAM {name} (n INT) {with}"))
                .unwrap();
        }

        for (statement, expected) in [
            ("DROP STREAM twin", Some("S")),
            ("ALTER STREAM s RENAME TO moved", Some("MOVED")),
            ("DROP STREAM s", None),
        ] {
            let mut after = before.clone();
            after.execute(statement).unwrap();

            let found = follow(before.source("S").unwrap(), &before, &after);
            assert_eq!(found.map(|source| &*source.name), expected, "{statement}");
        }
    }
}
