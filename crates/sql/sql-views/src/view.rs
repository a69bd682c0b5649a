//! A planned view, whose operators are compiled when they are first needed.

use crate::dataflow::Dataflow;
use crate::error::{PlanResult, RunResult};
use crate::functions::Functions;
use crate::plan::Plan;
use sql_batch::{BatchEngine, BatchError, StatementContext, TypeRules};
use sql_planner::Source;
use std::sync::{Arc, OnceLock};

/// A planned view.
pub(crate) struct View {
    pub(crate) plan: Plan,
    /// The streams and tables of [`Plan::sources`].
    pub(crate) sources: Vec<Arc<Source>>,
    pub(crate) select: String,
    engine: Arc<BatchEngine>,
    pub(crate) context: StatementContext,
    dataflow: OnceLock<Arc<Dataflow>>,
}

impl View {
    /// Finds the sources of `plan` among those of `context`.
    pub(crate) fn new(
        plan: Plan,
        select: &str,
        engine: Arc<BatchEngine>,
        context: StatementContext,
    ) -> PlanResult<View> {
        let mut sources = Vec::new();
        for name in &plan.sources {
            let Some(source) = context.sources.iter().find(|source| source.name == *name) else {
                return Err(BatchError::new(
                    "42P01",
                    format!("the view's source {name} is not declared"),
                ));
            };
            sources.push(Arc::clone(source));
        }

        Ok(View {
            plan,
            sources,
            select: select.to_owned(),
            engine,
            context,
            dataflow: OnceLock::new(),
        })
    }

    /// Returns the operators. The first call compiles them, so a node that runs no task of the view does not.
    pub(crate) fn dataflow(&self) -> RunResult<Arc<Dataflow>> {
        if let Some(dataflow) = self.dataflow.get() {
            return Ok(Arc::clone(dataflow));
        }

        let compiled = Arc::new(self.compile()?);
        Ok(Arc::clone(self.dataflow.get_or_init(|| compiled)))
    }

    /// Compiles the stored plan, whose functions are found in the query by their names and argument types.
    pub(crate) fn compile(&self) -> PlanResult<Dataflow> {
        self.compile_with(TypeRules::Current).or_else(|error| {
            // A plan that computes with a percentile of decimals names functions for the type that it had then.
            self.compile_with(TypeRules::NarrowPercentiles)
                .map_err(|_| error)
        })
    }

    fn compile_with(&self, rules: TypeRules) -> PlanResult<Dataflow> {
        let plan = self.plan.clone();
        let sources = self.sources.clone();

        self.engine
            .with_logical_query(&self.select, self.context.clone(), rules, move |query| {
                let functions = Functions::of(&query.analyze()?)?;
                Dataflow::compile(&plan, &sources, &functions)
            })
    }
}
