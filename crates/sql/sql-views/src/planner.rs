//! Connects the catalog to the lowering and the topology.

use crate::error::PlanResult;
use crate::plan::{Plan, ResultKey};
use crate::view::View;
use crate::{lower, topology};
use fair_share::Account;
use sql_batch::{
    BatchEngine, BatchError, MemoryTopicReader, StatementContext, TypeRules, sql_type,
};
use sql_planner::{
    NamedRelations, QueryColumn, Source, SqlError, ViewDataflow, ViewKey, ViewPlanner,
};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::StreamsBuilder;

/// The time limit for planning a view, which includes computing the parts that read no topic.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(20);
/// The memory limit for computing those parts.
const PLANNING_MEMORY_BYTES: usize = 64 << 20;

/// Plans the materialized views of one user.
#[derive(Clone, Debug)]
pub struct ViewEngine {
    engine: Arc<BatchEngine>,
    user: String,
    account: Account,
}

impl ViewEngine {
    /// Creates a planner that uses the threads of `account` in `engine`. `user` is the value of `current_user`.
    #[must_use]
    pub fn new(engine: Arc<BatchEngine>, user: &str, account: Account) -> ViewEngine {
        ViewEngine {
            engine,
            user: user.to_owned(),
            account,
        }
    }

    fn context(&self, relations: NamedRelations) -> StatementContext {
        StatementContext {
            sources: relations.sources,
            views: relations.plain_views,
            // Planning reads no topic.
            reader: Arc::new(MemoryTopicReader::default()),
            memory_limit_bytes: PLANNING_MEMORY_BYTES,
            timeout: Some(PLANNING_TIMEOUT),
            user: self.user.clone(),
            account: self.account.clone(),
        }
    }

    fn view(&self, plan: Plan, select: &str, relations: NamedRelations) -> PlanResult<View> {
        View::new(
            plan,
            select,
            Arc::clone(&self.engine),
            self.context(relations),
        )
    }

    fn plan_view(&self, select: &str, declared: NamedRelations) -> PlanResult<View> {
        // The view keeps only the relations that it names, so that it does not keep the rest of the catalog alive.
        let context = self.context(declared);
        let (lowered, relations) =
            self.engine
                .with_logical_query(select, context, TypeRules::Current, |query| {
                    Ok((lower::lower(query)?, query.named_relations()))
                })?;

        // The view runs from its stored plan, so whatever would keep that from loading must reject the statement.
        let view = self.view(Plan::from_json(&lowered.to_json())?, select, relations)?;
        view.compile()?;
        Ok(view)
    }
}

impl ViewPlanner for ViewEngine {
    fn plan(
        &self,
        select: &str,
        relations: NamedRelations,
    ) -> Result<Arc<dyn ViewDataflow>, SqlError> {
        let view = self.plan_view(select, relations).map_err(to_sql_error)?;

        Ok(Arc::new(SharedView(Arc::new(view))))
    }

    fn load(
        &self,
        stored_plan: &str,
        select: &str,
        relations: NamedRelations,
    ) -> Result<Arc<dyn ViewDataflow>, SqlError> {
        let plan = Plan::from_json(stored_plan).map_err(to_sql_error)?;
        let view = self.view(plan, select, relations).map_err(to_sql_error)?;

        Ok(Arc::new(SharedView(Arc::new(view))))
    }
}

fn to_sql_error(error: BatchError) -> SqlError {
    SqlError {
        sqlstate: Some(error.sqlstate),
        missing_source_name: error.missing_table,
        ..SqlError::new(0, error.message)
    }
}

struct SharedView(Arc<View>);

impl std::fmt::Debug for SharedView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("View").field(&self.0.select).finish()
    }
}

impl ViewDataflow for SharedView {
    fn columns(&self) -> Vec<QueryColumn> {
        let columns = self.0.plan.columns.iter();

        columns
            .map(|column| QueryColumn {
                name: column.name.clone(),
                record_type: sql_type(&column.ty.0),
                exact_type: column.ty.0.to_string(),
            })
            .collect()
    }

    fn key(&self) -> ViewKey {
        match &self.0.plan.key {
            ResultKey::None => ViewKey::None,
            ResultKey::Columns(columns) => ViewKey::Columns(columns.clone()),
            ResultKey::Generated(_) => ViewKey::Generated,
        }
    }

    fn is_stateless(&self) -> bool {
        self.0.plan.is_stateless()
    }

    fn sources(&self) -> Vec<Arc<Source>> {
        self.0.sources.clone()
    }

    fn named_relations(&self) -> NamedRelations {
        NamedRelations {
            sources: self.0.context.sources.clone(),
            plain_views: self.0.context.views.clone(),
        }
    }

    fn stored_plan(&self) -> String {
        self.0.plan.to_json()
    }

    fn describe(&self) -> String {
        self.0.plan.description.clone()
    }

    fn define_topology(&self, builder: &StreamsBuilder, view: &Arc<Source>) {
        topology::define(builder, &self.0, view);
    }
}
