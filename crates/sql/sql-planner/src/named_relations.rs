//! The declarations that a stored query depends on.

use crate::plain_view::PlainView;
use crate::source::Source;
use std::sync::Arc;

/// The relations that a query names, directly or through plain views. It need not read all of them.
#[derive(Clone, Debug)]
pub struct NamedRelations {
    /// The streams, tables and materialized views.
    pub sources: Vec<Arc<Source>>,
    /// The plain views.
    pub plain_views: Vec<Arc<PlainView>>,
}

impl NamedRelations {
    /// Returns the names of all relations.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let sources = self.sources.iter().map(|source| source.name.clone());
        let views = self.plain_views.iter().map(|view| view.name.clone());

        sources.chain(views).collect()
    }

    /// Returns the statements that restore all relations.
    #[must_use]
    pub fn declarations(&self) -> Vec<String> {
        let sources = self
            .sources
            .iter()
            .map(|source| source.to_create_statement());
        let views = self
            .plain_views
            .iter()
            .map(|view| view.to_create_statement());

        sources.chain(views).collect()
    }
}
