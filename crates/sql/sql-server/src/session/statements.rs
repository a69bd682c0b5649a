//! Routes a statement to the engine that runs it, and completes it.

use super::query::{ContinuousQuery, CopyOut, Query};
use super::source_watch::SourceWatch;
use super::{Session, infer_stream};
use crate::copy::CopyStatement;
use crate::error::Error;
use crate::interrupt::check_interrupt;
use crate::plain_views::create_plain_view;
use crate::query_runner::query_not_found;
use crate::routing::Tokens;
use crate::settings::{Assignment, Deadline, LIMIT_SETTINGS};
use authorizer::{Operation, Resource};
use remote_storage::ExportStore;
use sql_batch::{BoundedQuery, FileFormat, KafkaTopicReader, StatementContext};
use sql_planner::{Catalog, StatementOutcome, TransientQuery};
use std::sync::Arc;

/// Maximum size of a statement in bytes, as on the Postgres port. Its tokens can need a hundred times as much memory.
const MAX_STATEMENT_BYTES: usize = 1 << 20;

fn check_statement_size(statement: &str) -> Result<(), Error> {
    if statement.len() > MAX_STATEMENT_BYTES {
        return Err(Error::query(
            "54000",
            "the statement is larger than 1 MiB; split it into smaller statements",
        ));
    }
    Ok(())
}

/// The result of [`Session::execute`].
pub enum StatementResult {
    /// The statement has completed and returns no rows.
    Done {
        /// PostgreSQL's command tag, such as `CREATE TABLE`.
        tag: String,
        /// A status message for the user, which may be empty.
        message: String,
        /// Warnings, such as the number of unreadable records that an export skipped.
        warnings: Vec<String>,
    },
    /// The result of `SHOW` or `DESCRIBE`.
    Listing {
        /// The column names.
        columns: Vec<String>,
        /// The rows.
        rows: Vec<Vec<String>>,
    },
    /// A query, an `EXPLAIN` or a `PRINT`, which the caller runs.
    Rows(Query),
    /// A `COPY .. TO STDOUT`, whose output the caller reads.
    Copy(CopyOut),
    /// An action on topics or persistent queries that the caller must take. Only a standalone session returns this.
    Local(StatementOutcome),
}

impl StatementResult {
    fn done(tag: impl Into<String>, message: String) -> StatementResult {
        StatementResult::Done {
            tag: tag.into(),
            message,
            warnings: Vec::new(),
        }
    }

    fn listing(columns: &[&str], rows: Vec<Vec<String>>) -> StatementResult {
        StatementResult::Listing {
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            rows,
        }
    }
}

/// A statement that has been routed. It has not changed anything outside the session yet.
pub(crate) enum PlannedStatement {
    Rows(Query),
    Copy(CopyStatement),
    /// A change of the cluster's SQL state, which must be submitted to the engine.
    Change,
    /// `SHOW` of a limit, with its name and value.
    Setting(&'static str, String),
    Other(StatementOutcome),
}

impl Session {
    /// Executes one statement of any kind. A query is planned and authorized, and is returned for the caller to run.
    ///
    /// If the statement reads from a name that is not a declared stream or table but is the name of a topic, the
    /// columns are inferred from the topic's records.
    ///
    /// # Errors
    ///
    /// Fails if the statement is rejected, the user lacks a permission, or a request to the cluster fails.
    pub async fn execute(&mut self, statement: &str) -> Result<StatementResult, Error> {
        check_statement_size(statement)?;
        let tag = Tokens::new(&self.catalog.substitute_variables(statement)?).command_tag();
        Ok(match self.plan(statement).await? {
            PlannedStatement::Rows(query) => StatementResult::Rows(query),
            PlannedStatement::Copy(copy) => self.copy(&copy).await?,
            PlannedStatement::Change => {
                StatementResult::done(tag, self.submit_command(statement).await?.message)
            }
            PlannedStatement::Setting(name, value) => {
                StatementResult::listing(&[name], vec![vec![value]])
            }
            PlannedStatement::Other(outcome) => self.complete(outcome, tag).await?,
        })
    }

    /// Determines what kind of statement this is, and plans it. `REFRESH`, settings and statements that change only the
    /// session's catalog take effect here.
    pub(crate) async fn plan(&mut self, statement: &str) -> Result<PlannedStatement, Error> {
        check_statement_size(statement)?;
        let text = self.catalog.substitute_variables(statement)?;
        let tokens = Tokens::new(&text);
        if tokens.contains(";") {
            return Err(Error::query(
                "42601",
                "the request contains several statements; send one at a time",
            ));
        }

        if let Some(planned) = self.plan_limit_statement(&tokens)? {
            return Ok(planned);
        }

        self.load_local_catalog().await;
        // A lookup by key is served from a local copy that may lag, so it does not wait for the brokers.
        if !self.is_key_lookup(&text) {
            self.refresh_catalog().await;
        }

        if tokens.next_is_any(&["COPY"]) {
            return CopyStatement::parse(&tokens).map(PlannedStatement::Copy);
        }
        if tokens.next_is_any(&["REFRESH"]) {
            let message = self.deadline()?.run(self.refresh_view(&tokens)).await?;
            return Ok(PlannedStatement::Other(StatementOutcome::Done(message)));
        }
        let mut explained = tokens.clone();
        if explained.eat("EXPLAIN") && explained.next_is_any(&["DROP"]) {
            let statement = tokens.text_of(explained.rest());
            let query = self.deadline()?.run(self.explain_drop(statement)).await?;
            return Ok(PlannedStatement::Rows(query));
        }

        if tokens.is_bounded_query() {
            return self
                .bounded_query(&text, self.deadline()?)
                .await
                .map(PlannedStatement::Rows);
        }
        if self.engine.is_some() && sql_planner::is_change(&text) {
            return Ok(PlannedStatement::Change);
        }

        self.plan_in_catalog(statement, &tokens).await
    }

    /// Plans a statement that `sql-planner` handles. `tokens` are those of `statement` with its variables substituted.
    async fn plan_in_catalog(
        &mut self,
        statement: &str,
        tokens: &Tokens<'_>,
    ) -> Result<PlannedStatement, Error> {
        let deadline = self.deadline()?;
        let query = match deadline.run(self.execute_in_catalog(statement)).await? {
            StatementOutcome::RunTransientQuery(plan) => {
                let sources = self.watch_sources(&plan).await;
                let query = self.continuous_query(plan, &self.catalog, deadline, sources)?;

                self.require_current(&query.topics()).await?;
                query
            }
            StatementOutcome::Print {
                topic,
                from_beginning,
                limit,
            } => self.plan_print(&topic, from_beginning, limit).await?,
            StatementOutcome::Done(plan) if tokens.next_is_any(&["EXPLAIN"]) => {
                Query::from_plan_text(&plan)?
            }
            StatementOutcome::DefineView(definition) => {
                assert!(self.engine.is_none(), "the engine should store a new view");

                let context = self.statement_context(&self.catalog, deadline)?;
                let engine = &self.bounded.engine;
                let message =
                    create_plain_view(&mut self.catalog, definition, engine, context, None).await?;
                return Ok(PlannedStatement::Other(StatementOutcome::Done(message)));
            }
            outcome => return Ok(PlannedStatement::Other(outcome)),
        };

        Ok(PlannedStatement::Rows(query))
    }

    /// Handles `SET`, `RESET` and `SHOW` of the settings that limit a statement.
    fn plan_limit_statement(
        &mut self,
        tokens: &Tokens<'_>,
    ) -> Result<Option<PlannedStatement>, Error> {
        if let [show, name] = tokens.rest()
            && show.is("SHOW")
            && let Some(name) = LIMIT_SETTINGS.into_iter().find(|setting| name.is(setting))
        {
            let value = self.limit_value(name);
            return Ok(Some(PlannedStatement::Setting(name, value)));
        }

        let Some(assignment) = Assignment::parse(tokens) else {
            return Ok(None);
        };
        let name = assignment.name.as_str();
        if !LIMIT_SETTINGS.contains(&name) {
            return Ok(None);
        }
        if assignment.is_local {
            return Err(Error::query(
                "25P01",
                "SET LOCAL needs a transaction on the Postgres port; remove LOCAL",
            ));
        }

        self.set_limit(name, assignment.value.as_deref())?;
        let message = format!("{name} is {}", self.limit_value(name));
        Ok(Some(PlannedStatement::Other(StatementOutcome::Done(
            message,
        ))))
    }

    /// Executes a statement in the session's catalog. If it names an undeclared topic, infers a stream from that topic
    /// and tries again.
    async fn execute_in_catalog(&mut self, statement: &str) -> Result<StatementOutcome, Error> {
        loop {
            let executed = self.catalog.execute(statement);
            check_interrupt()?;

            let error = match executed {
                Ok(outcome) => return Ok(outcome),
                Err(error) => error,
            };
            let Some(name) = &error.missing_source_name else {
                return Err(error.into());
            };

            if let Some(engine) = &mut self.engine {
                // The inferred stream is not one of the cluster's objects, so the next statement must not see it.
                engine.cached_state = None;
            }
            let is_inferred = infer_stream(
                &mut self.catalog,
                &self.client,
                self.permissions.as_ref(),
                name,
            )
            .await?;
            if !is_inferred {
                return Err(error.into());
            }
        }
    }

    async fn bounded_query(&mut self, text: &str, deadline: Deadline) -> Result<Query, Error> {
        // Reject an invalid limit whichever path serves the query.
        self.memory_limit_bytes()?;
        if let Some(query) = deadline.run(self.try_key_lookup(text)).await? {
            return Ok(query);
        }

        let admission = self.bounded.admit_query(&self.account())?;
        let query = deadline.run(self.plan_bounded(text, deadline)).await?;

        self.require_current(&query.topics()).await?;

        Ok(Query::bounded(query, deadline, admission))
    }

    /// Plans a query on DataFusion, and checks that the user may read its topics. Streams that are inferred for it
    /// exist only for this statement.
    pub(crate) async fn plan_bounded(
        &self,
        text: &str,
        deadline: Deadline,
    ) -> Result<BoundedQuery, Error> {
        let mut catalog = self.catalog.clone();
        loop {
            let context = self.statement_context(&catalog, deadline)?;
            let error = match self.bounded.engine.plan(text, context).await {
                Ok(query) => return self.require_read(&query.topics()).map(|()| query),
                Err(error) => error,
            };

            let name = match &error.missing_table {
                // Infer each name only once, so that the loop ends.
                Some(name) if catalog.source(name).is_none() => name,
                _ => return Err(error.into()),
            };
            let is_inferred =
                infer_stream(&mut catalog, &self.client, self.permissions.as_ref(), name).await?;
            if !is_inferred {
                return Err(error.into());
            }
        }
    }

    fn statement_context(
        &self,
        catalog: &Catalog,
        deadline: Deadline,
    ) -> Result<StatementContext, Error> {
        let reader = KafkaTopicReader::new(self.client.clone(), self.timeouts.stall_timeout);

        Ok(StatementContext {
            sources: catalog.sources().cloned().collect(),
            views: catalog.plain_views().cloned().collect(),
            reader: Arc::new(reader),
            memory_limit_bytes: self.memory_limit_bytes()?,
            timeout: deadline.remaining(),
            user: self.user_name.clone(),
            account: self.account(),
        })
    }

    async fn watch_sources(&self, plan: &TransientQuery) -> Option<SourceWatch> {
        let shared = &self.engine.as_ref()?.shared;
        let seen = shared.stored_state().await;

        Some(SourceWatch::new(
            shared.stored_state.subscribe(),
            seen,
            plan.sources(),
        ))
    }

    /// Authorizes a continuous query. `catalog` supplies its properties.
    pub(super) fn continuous_query(
        &self,
        plan: Arc<TransientQuery>,
        catalog: &Catalog,
        deadline: Deadline,
        sources: Option<SourceWatch>,
    ) -> Result<Query, Error> {
        self.require_read(&plan.topics())?;

        let query = ContinuousQuery {
            plan,
            client: self.client.clone(),
            timeouts: self.timeouts,
            starts_late: catalog.setting_value("auto.offset.reset") == Some("latest"),
            memory_limit_bytes: self.memory_limit_bytes()?,
            memory: self.memory_reservation(),
            sources,
        };
        let admission = self.bounded.admit_query(&self.account())?;

        Ok(Query::continuous(query, deadline, admission))
    }

    /// Performs the action that the planner returned for a statement.
    async fn complete(
        &self,
        outcome: StatementOutcome,
        tag: String,
    ) -> Result<StatementResult, Error> {
        let result = match outcome {
            StatementOutcome::Done(text) if tag == "DESCRIBE" => {
                StatementResult::listing(&["Description"], vec![vec![text]])
            }
            StatementOutcome::Done(message) => StatementResult::done(tag, message),
            StatementOutcome::Table { columns, rows, .. } => {
                StatementResult::listing(&columns, rows)
            }
            StatementOutcome::Insert(records) => {
                self.insert(&records).await?;
                StatementResult::done(format!("INSERT 0 {}", records.len()), String::new())
            }
            StatementOutcome::Topics => {
                let topics = self.visible_topics().await?.into_iter();
                let rows = topics
                    .map(|topic| vec![topic.name.clone(), topic.partitions.len().to_string()])
                    .collect();
                StatementResult::listing(&["Topic", "Partitions"], rows)
            }
            StatementOutcome::AssertRecord(_) => {
                return Err(Error::other("ASSERT VALUES can only be used in SQL tests"));
            }
            outcome if self.engine.is_none() => StatementResult::Local(outcome),
            StatementOutcome::Queries => self.list_queries().await,
            StatementOutcome::ExplainQuery(id) => {
                StatementResult::Rows(self.explain_query(&id).await?)
            }
            _ => {
                return Err(Error::other(
                    "this statement is not supported by the server",
                ));
            }
        };

        Ok(result)
    }

    async fn list_queries(&self) -> StatementResult {
        let mut rows = Vec::new();
        for (query, state) in self.queries().await {
            rows.push(vec![
                query.id.clone(),
                state.ksql_name().to_owned(),
                query.into.clone(),
                query.topic.clone(),
                self.skipped_records(&query).to_string(),
                state.reason().unwrap_or_default().to_owned(),
            ]);
        }

        StatementResult::listing(
            &["Query", "State", "Writes", "Topic", "Skipped", "Error"],
            rows,
        )
    }

    async fn explain_query(&self, id: &str) -> Result<Query, Error> {
        let Some(engine) = &self.engine else {
            return Err(query_not_found(id));
        };
        let queries = self.queries().await;
        let Some((query, state)) = queries
            .into_iter()
            .find(|(query, _)| query.id.eq_ignore_ascii_case(id))
        else {
            return Err(query_not_found(id));
        };

        let error = match state.reason() {
            Some(reason) => format!(" ({reason})"),
            None => String::new(),
        };
        let status = format!(
            "State: {}{error}\nSkipped: {}",
            state.ksql_name(),
            self.skipped_records(&query)
        );

        // A query that can no longer be planned is still described, with the reason in place of its plan.
        let plan = match query.plan(&engine.shared.planning_services(&engine.user)) {
            Ok(plan) => plan.describe_plan(),
            Err(error) => error.to_string(),
        };

        Query::from_plan_text(&format!(
            "{}\n{status}\n{plan}\n{}",
            query.statement,
            query.state_layout()
        ))
    }

    /// Starts `COPY .. TO STDOUT`, or runs `COPY .. TO 'name'` to its end.
    pub(crate) async fn copy(&mut self, copy: &CopyStatement) -> Result<StatementResult, Error> {
        let format = copy.file_format()?;
        let deadline = self.deadline()?;
        let Some(name) = &copy.object else {
            let query = self.bounded_query(&copy.query, deadline).await?;
            return Ok(StatementResult::Copy(CopyOut::new(query, format)?));
        };

        // All users share the store, and ACLs have no resource type for its objects.
        if let Some(permissions) = &self.permissions {
            permissions.require(Operation::Alter, Resource::CLUSTER)?;
        }
        let resources = Arc::clone(&self.bounded);
        let Some(store) = &resources.export_store else {
            let fix = "use COPY .. TO STDOUT, or set thalweg.sql.export.config.file on the node";
            return Err(Error::query(
                "0A000",
                format!("cannot write '{name}': there is no export store; {fix}"),
            ));
        };

        let query = self.bounded_query(&copy.query, deadline).await?;
        deadline
            .run(export(query, format, store, name, copy.overwrites))
            .await
    }
}

/// Runs a query, and writes its result to the object `name` in the export store.
async fn export(
    query: Query,
    format: FileFormat,
    store: &ExportStore,
    name: &str,
    overwrites: bool,
) -> Result<StatementResult, Error> {
    let failed = |error| Error::query("58030", format!("failed to export '{name}': {error}"));

    let mut upload = store.create(name, overwrites).await.map_err(failed)?;
    let mut output = CopyOut::new(query, format)?;
    while let Some(chunk) = output.next_chunk().await? {
        upload.write(&chunk).await.map_err(failed)?;
    }
    upload.finish().await.map_err(failed)?;

    let count = output.row_count();
    Ok(StatementResult::Done {
        tag: format!("COPY {count}"),
        message: format!("wrote {count} rows to {name} in the export store"),
        warnings: output.warnings(),
    })
}
