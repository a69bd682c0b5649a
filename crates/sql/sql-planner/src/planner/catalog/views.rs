//! Materialized views: persistent queries that follow standard SQL where ksqlDB's dialect differs from it.

use super::{Catalog, StatementOutcome};
use crate::ast::FromClause;
use crate::compile::UserDefinedTypes;
use crate::error::{Result, error_at};
use crate::expr::Clock;
use crate::names::{Identifier, stored_name};
use crate::planner::relation::SourceResolver;
use crate::source::Source;
use std::sync::Arc;

impl Catalog {
    /// Drops a view. Also deletes the view's topic if it is named after the view, because a new view of the same name
    /// would otherwise start with the old rows.
    pub(super) fn drop_view(
        &mut self,
        name: &Identifier,
        if_exists: bool,
        delete_topic: bool,
    ) -> Result<StatementOutcome> {
        let text = stored_name(&name.text, |name| self.sources.contains_key(name)).into_owned();
        let name = Identifier {
            text,
            position: name.position,
        };
        let Some(source) = self.sources.get(&name.text).cloned() else {
            let message = format!("materialized view {} does not exist", name.text);
            return if if_exists {
                Ok(StatementOutcome::Done(message))
            } else {
                error_at(name.position, message)
            };
        };
        if !source.is_view {
            let kind = if source.is_table { "TABLE" } else { "STREAM" };
            return error_at(
                name.position,
                format!(
                    "{0} is not a materialized view; use DROP {kind} {0}",
                    name.text
                ),
            );
        }
        self.drop_source(
            &name,
            source.is_table,
            if_exists,
            delete_topic || source.topic == source.name,
        )
    }
}

/// A catalog in which queries are planned as part of a materialized view.
pub(super) struct ViewSources<'a>(pub(super) &'a Catalog);

impl SourceResolver for ViewSources<'_> {
    fn source(&self, from: &FromClause) -> Result<Arc<Source>> {
        SourceResolver::source(self.0, from)
    }

    fn types(&self) -> &UserDefinedTypes {
        SourceResolver::types(self.0)
    }

    fn clock(&self) -> Clock {
        self.0.clock()
    }

    fn aggregate_size_limit(&self, aggregate: &str) -> Option<usize> {
        self.0.aggregate_size_limit(aggregate)
    }

    fn is_view(&self) -> bool {
        true
    }

    fn indexes_distinct_values(&self) -> bool {
        true
    }

    fn has_value_sets(&self) -> bool {
        self.0.has_value_sets()
    }
}
