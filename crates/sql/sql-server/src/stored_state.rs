//! The cluster's SQL state, built by replaying the command topic. The topic has these keys:
//!
//! - `source/NAME`: the statement that declares a stream, table or view.
//! - `type/NAME`: the statement that declares a type.
//! - `query/ID`: a persistent query, with everything needed to rebuild its plan.
//! - `owner/KEY`: the principal that created the stream, table or type stored under `KEY`.
//! - `private/KEY`: present if only that principal can refer to it. The value is the same principal.
//!
//! No record depends on another record. The topic can therefore be compacted, and neither a later statement nor a later
//! version can change how a running query stores its state.
//!
//! A record that a later release has written is neither replaced nor taken for a deletion. See
//! `docs/internals/formats.md`.

use crate::error::Error;
use crate::permissions::User;
use crate::time::now_millis;
use serde::{Deserialize, Serialize};
use sql_planner::{
    Catalog, LayoutVersion, Partitioning, PersistentQuery, SchemaLookup, StatementOutcome,
    ViewPlanner,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Uuid;

/// Name of the command topic, which stores the cluster's SQL statements.
pub const COMMAND_TOPIC: &str = config::SQL_CATALOG_TOPIC;

/// Maximum combined size of a record's key and value. Keeps its batch below the default `max.message.bytes`.
const RECORD_BYTES_MAX: usize = 1_000_000;

/// The property that selects whether a query's dead-letter records contain the original records. It has the name of the
/// corresponding config of share groups (KIP-1191).
const COPY_DEAD_LETTERS: &str = "errors.deadletterqueue.copy.record.enable";

/// The highest value of a stored query's field `version` that this release reads. A query without the field has
/// version 1.
const QUERY_FORMAT_VERSION: u64 = 1;

/// The key and value of a command topic record. A value of `None` is a tombstone.
pub(crate) type CommandRecord = (String, Option<String>);

/// The reason that a record of the command topic cannot be stored or loaded.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("the record is {bytes} bytes; the limit is {RECORD_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("the query has format version {0}, which needs a later release of Thalweg")]
    NewerQuery(u64),
    #[error("unknown record key")]
    UnknownKey,
    #[error(transparent)]
    InvalidQuery(#[from] serde_json::Error),
    #[error(transparent)]
    InvalidDeclaration(#[from] sql_planner::SqlError),
}

/// The stored definition of a persistent query, which runs until it is terminated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredQuery {
    /// The query ID, such as `CTAS_SPENT_12`.
    pub id: String,
    /// The statement that started the query.
    pub statement: String,
    /// The output stream or table.
    pub into: String,
    /// The output topic.
    pub topic: String,
    /// The input streams, tables and views.
    pub reads: Vec<String>,
    /// The application ID, which is also the consumer group that reports the query's lag.
    pub application: String,
    /// The start time, in milliseconds since the Unix epoch.
    pub begun_ms: i64,
    /// Whether the query is paused.
    pub is_paused: bool,
    /// The user as whom the query runs; `None` if it was created without an authorizer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<User>,
    /// Declarations of the sources and types that the query uses, as they were when the query started.
    declarations: Vec<String>,
    settings: BTreeMap<String, String>,
    /// A description of the query's topology and state stores. See [`PersistentQuery::describe_state_layout`].
    layout: String,
    /// See [`LayoutVersion::number`]. Absent if Thalweg 0.1.0 has written the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    layout_version: Option<u32>,
    /// Whether the query repartitions its sources. Absent if it was created by a version that did not track event time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    repartitions: Option<bool>,
    /// The IDs that the source topics and the result topic had when the query was created, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) topic_ids: BTreeMap<String, String>,
    /// The generation of the command topic when the query was created. See [`client::TopicMetadata::generation`].
    #[serde(default)]
    pub(crate) catalog_generation: u32,
    /// For a view, the sum of the log start offsets that each source topic had when it was created, unless that is 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) deleted_offsets: BTreeMap<String, i64>,
    /// Whether dbt believes that it has dropped this view. See [`crate::dbt`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_kept_for_dbt: bool,
    /// Present if the query maintains a materialized view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    view: Option<StoredView>,
}

/// What a materialized view runs from. Its statement is not planned again, so that an upgrade cannot change its plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredView {
    /// The declaration of the stream or table that holds the rows.
    declaration: String,
    /// See [`sql_planner::ViewDataflow::stored_plan`].
    plan: String,
    source_topics: Vec<String>,
    is_stateless: bool,
}

/// What planning a user's query needs besides the catalog.
pub(crate) struct PlanningServices {
    /// The schemas that the user may read.
    pub(crate) schemas: Arc<dyn SchemaLookup>,
    pub(crate) view_planner: Arc<dyn ViewPlanner>,
}

/// The ID, application ID and author of a new query.
pub(crate) struct NewQueryIdentity {
    pub(crate) id: String,
    pub(crate) application: String,
    pub(crate) author: Option<User>,
}

impl StoredQuery {
    /// Creates the definition of a new query. `catalog` is the catalog in which the statement was planned.
    pub(crate) fn new(
        identity: NewQueryIdentity,
        statement: &str,
        query: &PersistentQuery,
        catalog: &Catalog,
    ) -> Result<StoredQuery, Error> {
        check_dead_letter_setting(catalog)?;

        let relations = query.named_relations();
        let mut declarations = catalog.referenced_types(statement);
        declarations.extend(relations.declarations());
        // Also store the declaration of the `INSERT INTO` target, because the target must exist when the stored
        // statement is planned again.
        if query.kind == "INSERTQUERY" && !relations.names().contains(&query.into.name) {
            declarations.push(query.into.to_create_statement());
        }

        Ok(StoredQuery {
            id: identity.id,
            statement: statement.to_owned(),
            into: query.into.name.clone(),
            topic: query.into.topic.clone(),
            reads: relations.names(),
            application: identity.application,
            begun_ms: now_millis(),
            is_paused: false,
            author: identity.author,
            declarations,
            settings: catalog.settings().clone(),
            layout: query.describe_state_layout().map_err(Error::other)?,
            layout_version: Some(query.layout_version().number()),
            repartitions: match query.partitioning() {
                Partitioning::Assumed => None,
                Partitioning::SinglePartition => Some(false),
                Partitioning::Repartitioned => Some(true),
            },
            topic_ids: BTreeMap::new(),
            catalog_generation: 0,
            deleted_offsets: BTreeMap::new(),
            is_kept_for_dbt: false,
            view: query.view_dataflow().map(|dataflow| StoredView {
                declaration: query.into.to_create_statement(),
                plan: dataflow.stored_plan(),
                source_topics: query.topics(),
                is_stateless: dataflow.is_stateless(),
            }),
        })
    }

    /// Rebuilds the query's original plan.
    ///
    /// # Errors
    ///
    /// Fails if this version of the engine cannot plan the statement, or if the new plan would store its state
    /// differently than the original did.
    pub(crate) fn plan(&self, services: &PlanningServices) -> Result<Arc<PersistentQuery>, Error> {
        let mut catalog =
            Catalog::new(now_millis).with_schema_lookup(Arc::clone(&services.schemas));
        for declaration in &self.declarations {
            catalog.restore(declaration)?;
        }
        for (name, value) in &self.settings {
            catalog.set_property(name, value);
        }

        if let Some(view) = &self.view {
            catalog.set_view_planner(Arc::clone(&services.view_planner));
            return Ok(Arc::new(catalog.restore_view(
                &self.statement,
                &view.declaration,
                &view.plan,
            )?));
        }

        catalog.set_layout_version(self.layout_version()?);
        let StatementOutcome::StartPersistentQuery(query) = catalog.restore(&self.statement)?
        else {
            return Err(Error::other(format!(
                "the statement of {} is not a persistent query",
                self.id
            )));
        };

        let query = Arc::new(query.with_partitioning(self.partitioning()));
        if query.describe_state_layout().map_err(Error::other)? != self.layout {
            return Err(Error::other(format!(
                "the state of {} is incompatible with this version; run it with the version that started it, or drop \
                 {} and create it again, which discards the state",
                self.id, self.into
            )));
        }
        Ok(query)
    }

    /// Plans `statement`, which replaces this query, with the state layout and partitioning of this query. `catalog` is
    /// the catalog from before the statement.
    pub(crate) fn plan_replacement(
        &self,
        mut catalog: Catalog,
        statement: &str,
    ) -> Result<PersistentQuery, Error> {
        catalog.set_layout_version(self.layout_version()?);
        let StatementOutcome::StartPersistentQuery(query) = catalog.execute(statement)? else {
            return Err(Error::other(format!(
                "the statement that replaces {} is not a persistent query",
                self.id
            )));
        };
        Ok(query.with_partitioning(self.partitioning()))
    }

    /// Returns whether the query maintains a materialized view.
    pub(crate) fn is_view(&self) -> bool {
        self.view.is_some()
    }

    /// Returns whether a mirror or a restore has copied the query, given the command topic's present generation.
    pub(crate) fn has_moved(&self, catalog_generation: u32) -> bool {
        catalog_generation > self.catalog_generation
    }

    /// Returns the topics that a view reads, or none if the query is not a view.
    pub(crate) fn source_topics(&self) -> &[String] {
        self.view.as_ref().map_or(&[], |view| &view.source_topics)
    }

    /// Returns the internal topic between the two stages of a view, or `None` if the query has no such topic.
    pub(crate) fn changes_topic(&self) -> Option<String> {
        let has_state = !self.view.as_ref()?.is_stateless;

        has_state.then(|| sql_views::changes_topic(&self.application))
    }

    /// Returns whether dead-letter records contain the original records, or `None` if the author did not specify it.
    pub(crate) fn copies_dead_letters(&self) -> Option<bool> {
        self.settings.get(COPY_DEAD_LETTERS)?.parse().ok()
    }

    /// Returns the IDs that the query's topics had when it was created. An invalid ID matches no topic.
    pub(crate) fn original_topic_ids(&self) -> BTreeMap<String, Uuid> {
        let parse = |id: &str| id.parse().unwrap_or(Uuid(u128::MAX));

        let ids = self.topic_ids.iter();
        ids.map(|(name, id)| (name.clone(), parse(id))).collect()
    }

    /// Returns whether `topic` has only the name of one of the query's topics, and is not a copy of it either.
    pub(crate) fn is_replaced(&self, topic: &client::TopicMetadata) -> bool {
        let original = self.topic_ids.get(&topic.name);

        topic.generation() == 0
            && original.is_some_and(|id| id.parse::<Uuid>().ok() != Some(topic.id))
    }

    /// Returns whether the query has created its result, instead of inserting into that of another statement.
    pub(crate) fn is_creator(&self) -> bool {
        !self.id.starts_with("INSERTQUERY")
    }

    /// Returns whether a running query can continue as `other`, apart from being paused or resumed.
    pub(crate) fn runs_like(&self, other: &StoredQuery) -> bool {
        let renamed = StoredQuery {
            into: other.into.clone(),
            reads: other.reads.clone(),
            is_paused: other.is_paused,
            is_kept_for_dbt: other.is_kept_for_dbt,
            ..self.clone()
        };

        renamed == *other
    }

    /// Returns a copy with [`StoredQuery::is_kept_for_dbt`] set.
    pub(crate) fn with_kept_for_dbt(&self, is_kept_for_dbt: bool) -> StoredQuery {
        StoredQuery {
            is_kept_for_dbt,
            ..self.clone()
        }
    }

    /// Returns the partitioning that the query was created with.
    fn partitioning(&self) -> Partitioning {
        match self.repartitions {
            None => Partitioning::Assumed,
            Some(false) => Partitioning::SinglePartition,
            Some(true) => Partitioning::Repartitioned,
        }
    }

    /// Returns a copy with the paused flag set to `is_paused`.
    pub(crate) fn with_paused(&self, is_paused: bool) -> StoredQuery {
        StoredQuery {
            is_paused,
            ..self.clone()
        }
    }

    /// Returns the layout version that the query was created with. Fails if a later release has added it.
    pub(crate) fn layout_version(&self) -> Result<LayoutVersion, Error> {
        let Some(number) = self.layout_version else {
            return Ok(LayoutVersion::from_description(&self.layout));
        };

        LayoutVersion::from_number(number).ok_or_else(|| {
            Error::other(format!(
                "the state of {} has layout version {number}, which needs a later release of Thalweg",
                self.id
            ))
        })
    }

    /// Returns a description of the query's topology and state stores.
    #[must_use]
    pub fn state_layout(&self) -> &str {
        &self.layout
    }

    /// Returns the properties that the query was started with.
    #[must_use]
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// Parses the value of a query's record, unless a later release has written it in a newer format.
    fn from_json(text: &str) -> Result<StoredQuery, RecordError> {
        let json: serde_json::Value = serde_json::from_str(text)?;

        if let Some(version) = json["version"].as_u64()
            && version > QUERY_FORMAT_VERSION
        {
            return Err(RecordError::NewerQuery(version));
        }

        Ok(serde_json::from_value(json)?)
    }

    pub(crate) fn to_record(&self) -> CommandRecord {
        let value = serde_json::to_string(self).expect("strings should serialize to JSON");
        (format!("query/{}", self.id), Some(value))
    }
}

/// The state replayed from the command topic.
#[derive(Clone)]
pub(crate) struct StoredState {
    pub(crate) catalog: Catalog,
    pub(crate) queries: BTreeMap<String, Arc<StoredQuery>>,
    /// The principals that created sources and types, by record key.
    pub(crate) owners: BTreeMap<String, String>,
    /// The record keys of the sources and types that only their owners can refer to.
    pub(crate) private_keys: BTreeSet<String>,
    /// The IDs of the queries that a later release has stored in a newer format. They are not in `queries`.
    pub(crate) newer_queries: BTreeSet<String>,
    /// The keys of the records that could not be loaded, such as declarations with the syntax of a later release.
    unreadable_keys: BTreeSet<String>,
    /// The size of each record in bytes, by its key.
    record_sizes: BTreeMap<String, usize>,
}

impl StoredState {
    pub(crate) fn new(schemas: Arc<dyn SchemaLookup>) -> StoredState {
        let catalog = Catalog::new(now_millis).with_schema_lookup(schemas);
        StoredState {
            catalog,
            queries: BTreeMap::new(),
            owners: BTreeMap::new(),
            private_keys: BTreeSet::new(),
            newer_queries: BTreeSet::new(),
            unreadable_keys: BTreeSet::new(),
            record_sizes: BTreeMap::new(),
        }
    }

    /// Returns whether a source, type or query is stored under the record `key`.
    pub(crate) fn contains(&self, key: &str) -> bool {
        match key.split_once('/') {
            Some(("source", name)) => {
                self.catalog.source(name).is_some() || self.catalog.plain_view(name).is_some()
            }
            Some(("type", name)) => self.catalog.types().any(|(known, _)| known == name),
            Some(("query", id)) => self.queries.contains_key(id),
            _ => false,
        }
    }

    /// Returns the principal that created the source, type or query with the command topic key `key`.
    pub(crate) fn owner(&self, key: &str) -> Option<&str> {
        match key.strip_prefix("query/") {
            Some(id) => Some(&self.queries.get(id)?.author.as_ref()?.principal),
            None => self.owners.get(key).map(String::as_str),
        }
    }

    /// Returns whether the record `key` declares a private name of a user other than `principal`.
    pub(crate) fn is_private_to_another(&self, key: &str, principal: &str) -> bool {
        self.private_keys.contains(key) && self.owner(key) != Some(principal)
    }

    /// Returns the keys of all records.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.record_sizes.keys().map(String::as_str)
    }

    /// Returns the bytes of all records that `principal` owns.
    pub(crate) fn bytes_owned_by(&self, principal: &str) -> usize {
        self.record_sizes
            .iter()
            .filter(|(key, _)| self.owner(key) == Some(principal))
            .map(|(_, bytes)| bytes)
            .sum()
    }

    /// Returns a copy of this state with `records` applied.
    ///
    /// # Errors
    ///
    /// Returns an error if a record is too large for the command topic, if it would fail to load when the topic is
    /// replayed, or if it could harm what a later release has stored.
    pub(crate) fn with_records(&self, records: &[CommandRecord]) -> Result<StoredState, Error> {
        let mut next = self.clone();
        for (key, value) in records {
            self.check_is_writable(key)?;

            let bytes = key.len() + value.as_ref().map_or(0, String::len);
            let loaded = if bytes > RECORD_BYTES_MAX {
                Err(RecordError::TooLarge { bytes })
            } else {
                next.load_record(key, value.as_deref())
            };

            loaded.map_err(|reason| {
                Error::other(format!(
                    "this statement cannot be stored in {COMMAND_TOPIC}: {reason}"
                ))
            })?;
        }
        Ok(next)
    }

    /// Fails if the record under `key` could not be loaded. Fails for every key while a query is too new, because the
    /// streams and tables that it depends on are unknown.
    fn check_is_writable(&self, key: &str) -> Result<(), Error> {
        if let Some(id) = self.newer_queries.first() {
            return Err(Error::other(format!(
                "the catalog is read-only: a later release of Thalweg has stored query {id}; upgrade this server"
            )));
        }

        if self.unreadable_keys.contains(key) {
            return Err(Error::other(format!(
                "this statement would replace the record {key} of {COMMAND_TOPIC}, which this release of Thalweg \
                 cannot read; upgrade this server, or use another name"
            )));
        }
        Ok(())
    }

    /// Applies a record. A record that cannot be interpreted, such as one written by a later release, is skipped with a
    /// warning, and no statement can replace it.
    pub(crate) fn apply(&mut self, key: &[u8], value: Option<&[u8]>) {
        let text = |bytes| std::str::from_utf8(bytes).unwrap_or_default();
        let key = text(key);

        self.unreadable_keys.remove(key);
        if let Err(reason) = self.load_record(key, value.map(text)) {
            tracing::warn!("skipping record {key} of {COMMAND_TOPIC}: {reason}");

            // A tombstone leaves nothing to protect.
            if value.is_some() {
                self.unreadable_keys.insert(key.to_owned());
            }
        }
    }

    /// Adds, replaces or, without a `value`, removes the object that `key` names.
    fn load_record(&mut self, key: &str, value: Option<&str>) -> Result<(), RecordError> {
        match value {
            Some(value) => self
                .record_sizes
                .insert(key.to_owned(), key.len() + value.len()),
            None => self.record_sizes.remove(key),
        };

        match key.split_once('/') {
            Some(("source", name)) => {
                self.catalog.remove_source(name);
                self.apply_declaration(value)
            }
            Some(("type", name)) => {
                self.catalog.remove_type(name);
                self.apply_declaration(value)
            }
            Some(("query", id)) => self.load_query(id, value),
            Some(("owner", owned)) => {
                match value {
                    Some(principal) => self.owners.insert(owned.to_owned(), principal.to_owned()),
                    None => self.owners.remove(owned),
                };
                Ok(())
            }
            Some(("private", declared)) => {
                match value {
                    Some(_) => self.private_keys.insert(declared.to_owned()),
                    None => self.private_keys.remove(declared),
                };
                Ok(())
            }
            _ => Err(RecordError::UnknownKey),
        }
    }

    fn load_query(&mut self, id: &str, json: Option<&str>) -> Result<(), RecordError> {
        self.newer_queries.remove(id);
        let Some(json) = json else {
            self.queries.remove(id);
            return Ok(());
        };

        let parsed = StoredQuery::from_json(json);
        if let Err(RecordError::NewerQuery(_)) = parsed {
            // The previous definition must not keep running on state that the new one has taken over.
            self.queries.remove(id);
            self.newer_queries.insert(id.to_owned());
        }

        self.queries.insert(id.to_owned(), Arc::new(parsed?));
        Ok(())
    }

    fn apply_declaration(&mut self, declaration: Option<&str>) -> Result<(), RecordError> {
        if let Some(declaration) = declaration {
            self.catalog.restore(declaration)?;
        }
        Ok(())
    }
}

fn check_dead_letter_setting(catalog: &Catalog) -> Result<(), Error> {
    if let Some(value) = catalog.setting_value(COPY_DEAD_LETTERS)
        && value.parse::<bool>().is_err()
    {
        return Err(Error::other(format!(
            "{COPY_DEAD_LETTERS} is '{value}', but must be 'true' or 'false'"
        )));
    }
    Ok(())
}

/// Returns the records that turn the declarations of `before` into those of `after`.
pub(crate) fn catalog_diff_records(before: &Catalog, after: &Catalog) -> Vec<CommandRecord> {
    let old = unshared_records(before, after);
    let new = unshared_records(after, before);

    let removed = old.keys().filter(|key| !new.contains_key(*key));
    let mut records: Vec<CommandRecord> = removed.map(|key| (key.clone(), None)).collect();

    for (key, declaration) in new {
        if old.get(&key) != Some(&declaration) {
            records.push((key, Some(declaration)));
        }
    }
    records
}

/// Returns the stored declarations of `catalog` by key, without the streams and tables that it shares with `other`.
fn unshared_records(catalog: &Catalog, other: &Catalog) -> BTreeMap<String, String> {
    let mut records = BTreeMap::new();

    for (name, declaration) in catalog.types() {
        records.insert(format!("type/{name}"), declaration);
    }
    for source in catalog.sources() {
        let is_shared = other
            .source(&source.name)
            .is_some_and(|same| Arc::ptr_eq(source, same));
        if !is_shared {
            records.insert(
                format!("source/{}", source.name),
                source.to_create_statement(),
            );
        }
    }
    for view in catalog.plain_views() {
        records.insert(format!("source/{}", view.name), view.to_create_statement());
    }

    records
}

#[cfg(test)]
mod tests {
    use super::{
        NewQueryIdentity, PlanningServices, StoredQuery, StoredState, catalog_diff_records,
    };
    use crate::bounded::BoundedResources;
    use crate::time::now_millis;
    use fair_share::Account;
    use sql_planner::{Catalog, LayoutVersion, SchemaLookup, StatementOutcome, TestRegistry};
    use std::sync::Arc;

    const CREATE_RIDES_STREAM: &str = "CREATE STREAM rides (city STRING KEY, at p, n INT) WITH (KAFKA_TOPIC = 'r', FORMAT = 'JSON')";

    #[test]
    fn replacement_keeps_the_distinct_state_of_an_earlier_version() {
        let mut catalog = Catalog::new(now_millis);
        let source = "CREATE STREAM s (g INT, v INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON')";
        catalog
            .execute(source)
            .expect("the stream should be declared");
        let statement =
            "CREATE OR REPLACE TABLE o AS SELECT g, COUNT(DISTINCT v) AS n FROM s GROUP BY g";
        let mut earlier = catalog.clone();
        earlier.set_layout_version(LayoutVersion::InlineValues);
        let Ok(StatementOutcome::StartPersistentQuery(old)) = earlier.execute(statement) else {
            panic!("expected a persistent query")
        };
        let identity = NewQueryIdentity {
            id: "CTAS_O_1".to_owned(),
            application: String::new(),
            author: None,
        };
        let stored = StoredQuery::new(identity, statement, &old, &earlier)
            .expect("the query should be stored");
        let new = stored
            .plan_replacement(catalog, statement)
            .expect("the replacement should be planned");
        assert!(new.can_resume_from(&old));
        assert_eq!(
            new.describe_state_layout()
                .expect("the topology should build"),
            stored.layout
        );
    }

    #[test]
    fn stored_query_keeps_the_type_of_its_sum_with_or_without_a_layout_version() {
        let services = PlanningServices {
            schemas: Arc::new(TestRegistry::default()),
            view_planner: BoundedResources::standalone().view_planner("ann", Account::Anonymous),
        };
        let source = "CREATE STREAM s (g INT, v INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON')";
        let statement = "CREATE TABLE o AS SELECT g, SUM(v) AS n FROM s GROUP BY g";

        for (version, expected) in [
            (LayoutVersion::ValueSets, "`N` INTEGER"),
            (LayoutVersion::LATEST, "`N` BIGINT"),
        ] {
            let mut catalog = Catalog::new(now_millis);
            catalog.set_layout_version(version);
            catalog.execute(source).unwrap();
            let Ok(StatementOutcome::StartPersistentQuery(query)) = catalog.execute(statement)
            else {
                panic!("expected a persistent query")
            };
            let identity = NewQueryIdentity {
                id: "CTAS_O_1".to_owned(),
                application: String::new(),
                author: None,
            };
            let mut stored = StoredQuery::new(identity, statement, &query, &catalog).unwrap();
            assert_eq!(stored.layout_version, Some(version.number()));

            for number in [stored.layout_version, None] {
                stored.layout_version = number;
                let columns = stored.plan(&services).unwrap().into.format_columns();
                assert!(columns.ends_with(expected), "{columns}");
            }

            stored.layout_version = Some(LayoutVersion::LATEST.number() + 1);
            let error = stored.plan(&services).unwrap_err();
            assert!(error.to_string().contains("a later release"), "{error}");
        }
    }

    /// A stored query must rebuild the same plan after its source is altered and a type that it uses is dropped. The
    /// test also replays the command topic records in reverse order, because after compaction, records with different
    /// keys can appear in any order.
    #[test]
    fn stored_query_keeps_its_plan_after_source_is_altered_and_type_is_dropped() {
        let schemas: Arc<dyn SchemaLookup> = Arc::new(TestRegistry::default());
        let (mut catalog, mut records) = (Catalog::new(now_millis), Vec::new());
        let run = |catalog: &mut Catalog, statement: &str| {
            let before = catalog.clone();
            let outcome = catalog
                .execute(statement)
                .unwrap_or_else(|reason| panic!("{}", reason.with_statement_text(statement)));
            (catalog_diff_records(&before, catalog), outcome)
        };
        records.extend(run(&mut catalog, "CREATE TYPE p AS STRUCT<x DOUBLE, y DOUBLE>").0);
        records.extend(run(&mut catalog, CREATE_RIDES_STREAM).0);
        let statement = "CREATE TABLE busy AS SELECT city, COUNT(*) AS n, MAX(CAST(at AS p)->x) AS x FROM rides GROUP BY city";
        let (changes, outcome) = run(&mut catalog, statement);
        let StatementOutcome::StartPersistentQuery(query) = outcome else {
            panic!("expected a persistent query")
        };
        let beginning = NewQueryIdentity {
            id: "CTAS_BUSY_1".to_owned(),
            application: "sql-busy".to_owned(),
            author: None,
        };
        let stored = StoredQuery::new(beginning, statement, &query, &catalog)
            .expect("the query definition should be created");
        let original = catalog.clone();
        records.extend(changes.into_iter().chain([stored.to_record()]));
        records.extend(run(&mut catalog, "ALTER STREAM rides ADD COLUMN more INT").0);
        records.extend(run(&mut catalog, "DROP TYPE p").0);
        let mut state = StoredState::new(Arc::clone(&schemas));
        let services = PlanningServices {
            schemas,
            view_planner: BoundedResources::standalone().view_planner("ann", Account::Anonymous),
        };
        for (key, value) in records.iter().rev().chain(&records) {
            state.apply(key.as_bytes(), value.as_deref().map(str::as_bytes));
        }
        assert_eq!(state.catalog.sources().count(), 2);
        let again = state.queries["CTAS_BUSY_1"]
            .plan(&services)
            .expect("the stored query should be planned again");
        assert_eq!(
            again
                .describe_state_layout()
                .expect("the topology should build"),
            query
                .describe_state_layout()
                .expect("the topology should build")
        );
        // A query without a partitioning is stored as it was by earlier versions, and others keep theirs.
        assert!(
            !stored
                .to_record()
                .1
                .expect("the record should have a value")
                .contains("repartitions")
        );
        let identity = NewQueryIdentity {
            id: "CTAS_BUSY_2".to_owned(),
            application: String::new(),
            author: None,
        };
        let moved = query.with_partitioning(sql_planner::Partitioning::Repartitioned);
        let (key, value) = StoredQuery::new(identity, statement, &moved, &original)
            .expect("the query should be stored")
            .to_record();
        state.apply(key.as_bytes(), value.as_deref().map(str::as_bytes));
        let again = state.queries["CTAS_BUSY_2"]
            .plan(&services)
            .expect("the stored query should be planned again");
        assert_eq!(again.partitioning(), moved.partitioning());
        let other = StoredQuery {
            layout: String::new(),
            ..stored
        };
        assert!(
            other
                .plan(&services)
                .expect_err("a different state layout should be rejected")
                .to_string()
                .contains("is incompatible with this version")
        );
    }

    #[test]
    fn records_of_a_later_release_are_never_replaced() {
        let declare = |name: &str| {
            let statement = format!("CREATE TYPE {name} AS STRUCT<x INT>");
            [(format!("type/{name}"), Some(statement))]
        };
        let mut state = StoredState::new(Arc::new(TestRegistry::default()));

        state.apply(b"type/P", Some(b"CREATE TYPE P AS A NEW KIND OF TYPE"));
        assert!(state.with_records(&declare("P")).is_err());
        assert!(state.with_records(&declare("Q")).is_ok());

        state.apply(b"query/CSAS_1", Some(br#"{"version":2}"#));
        assert!(state.newer_queries.contains("CSAS_1"));
        assert!(state.with_records(&declare("Q")).is_err());

        state.apply(b"query/CSAS_1", None);
        state.apply(b"type/P", None);
        assert!(state.with_records(&declare("P")).is_ok());
    }
}
