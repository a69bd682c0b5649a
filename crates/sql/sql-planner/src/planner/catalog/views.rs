//! Drops materialized views.

use super::{Catalog, StatementOutcome};
use crate::error::{Result, error_at};
use crate::names::{Identifier, stored_name};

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
