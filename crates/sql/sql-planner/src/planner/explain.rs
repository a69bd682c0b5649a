//! Describes a query plan for `EXPLAIN`. Each step is one line, and its inputs are indented below it.

use crate::ast::{JoinKind, SortKey};
use crate::expr::Expr;
use crate::planner::plan::{GroupByStep, Plan, ResultColumn, WINDOW_BOUND_COUNT};
use crate::planner::query::{PersistentQuery, QueryBody};
use crate::planner::relation::{
    JoinStrategy, LEFT, OverAggregation, RIGHT, Ranking, Relation, RelationNode, SubqueryLookup,
};

impl PersistentQuery {
    /// Describes the query's steps, with their columns and predicates. The text is for people, and may change between
    /// versions.
    #[must_use]
    pub fn describe_plan(&self) -> String {
        match &self.body {
            QueryBody::Continuous { plan, .. } => plan.describe(),
            QueryBody::View(dataflow) => dataflow.describe(),
        }
    }
}

fn push_line(text: &mut String, depth: usize, line: &str) {
    text.push_str(&"  ".repeat(depth));
    text.push_str(line);
    text.push('\n');
}

impl Plan {
    /// Describes the plan's steps, with their columns and predicates.
    pub(crate) fn describe(&self) -> String {
        let mut text = String::from("Plan:\n");
        self.describe_steps(&mut text, 1);
        text
    }

    /// Returns the names of the values from which the result's columns are computed.
    fn projection_input_names(&self) -> Vec<String> {
        let mut names = self.relation.column_names();
        let table_functions: Vec<String> =
            self.rows.iter().map(|call| call.to_sql(&names)).collect();
        names.extend(table_functions);

        let Some(group) = &self.group else {
            return names;
        };

        let keys = group.group_exprs.iter().map(|expr| expr.to_sql(&names));
        let bounds = ["WINDOWSTART", "WINDOWEND"].map(str::to_owned);
        keys.chain(bounds)
            .chain(group.aggregates.iter().map(|call| call.to_sql(&names)))
            .collect()
    }

    /// Appends one line for each step, from the last step to the first, followed by the steps of the input.
    fn describe_steps(&self, text: &mut String, depth: usize) {
        let input_names = self.relation.column_names();
        let projection_names = self.projection_input_names();

        let mut steps = vec![describe_projection(&self.columns, &projection_names)];
        if let Some(key_exprs) = &self.partition {
            let key = Expr::list_to_sql(key_exprs, &input_names);
            steps.push(format!("Partition by: {key}"));
        }
        if let Some(group) = &self.group {
            if let Some(having) = &group.having {
                steps.push(format!("Having: {}", having.to_sql(&projection_names)));
            }
            steps.push(describe_aggregation(group, &projection_names));
        }
        if let Some(filter) = &self.filter {
            steps.push(format!("Filter: {}", filter.to_sql(&input_names)));
        }

        for (level, step) in steps.iter().enumerate() {
            push_line(text, depth + level, step);
        }
        self.relation.describe_steps(text, depth + steps.len());
    }
}

fn describe_projection(columns: &[ResultColumn], names: &[String]) -> String {
    let mut items = Vec::new();
    for column in columns {
        let value = column.value.to_sql(names);
        if value == column.name {
            items.push(value);
        } else {
            items.push(format!("{value} AS {}", column.name));
        }
    }

    format!("Project: {}", items.join(", "))
}

/// Describes a grouping. `names` holds the names of the grouping columns, the window bounds and the aggregates.
fn describe_aggregation(group: &GroupByStep, names: &[String]) -> String {
    let key_count = group.group_exprs.len();
    let keys = names[..key_count].join(", ");
    let calls = names[key_count + WINDOW_BOUND_COUNT..].join(", ");

    match &group.window {
        Some(window) => format!(
            "Aggregate: {calls} by [{keys}] window {:?}",
            window.window_kind
        ),
        None => format!("Aggregate: {calls} by [{keys}]"),
    }
}

impl Relation {
    /// Returns the column names, qualified with their source if there are several sources.
    fn column_names(&self) -> Vec<String> {
        let mut sources = self
            .columns
            .iter()
            .map(|column| &column.table)
            .filter(|table| !table.is_empty());
        let first = sources.next();
        let has_single_source = sources.all(|table| Some(table) == first);

        if has_single_source {
            self.columns
                .iter()
                .map(|column| column.name.clone())
                .collect()
        } else {
            self.qualified_names()
        }
    }

    fn qualified_names(&self) -> Vec<String> {
        let names = self
            .columns
            .iter()
            .map(|column| match column.table.as_str() {
                "" => column.name.clone(),
                table => format!("{table}.{}", column.name),
            });
        names.collect()
    }

    /// Appends a line for this relation, and its inputs one level deeper.
    fn describe_steps(&self, text: &mut String, depth: usize) {
        let line = match &self.node {
            RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) => {
                describe_queries(plans, text, depth);
                return;
            }
            RelationNode::Source(source, used) => {
                let columns = self.columns.iter().zip(used).filter(|(_, used)| **used);
                let columns: Vec<&str> = columns.map(|(column, _)| column.name.as_str()).collect();
                format!(
                    "Read {} (topic {}): {}",
                    source.name,
                    source.topic,
                    columns.join(", ")
                )
            }
            RelationNode::Join(join) => self.describe_join(
                join.kind,
                &describe_join_strategy(&join.strategy),
                &join.join_key_exprs,
                join.extra_condition.as_ref(),
            ),
            RelationNode::UnboundedJoin(join) => self.describe_join(
                join.kind,
                "without a time bound",
                &join.key_exprs,
                join.condition.as_ref(),
            ),
            RelationNode::Ranking(ranking) => describe_ranking(ranking),
            RelationNode::OverAggregation(over) => {
                describe_over_aggregation(over, &self.column_names())
            }
            RelationNode::LatestWindowPerKey(_) => "Latest window of each key".to_owned(),
            RelationNode::Distinct(_) => "Distinct".to_owned(),
            RelationNode::Subquery(subquery) => match &subquery.lookup {
                SubqueryLookup::Contains { value, .. } => {
                    format!("Subquery lookup: {}", value.to_sql(&self.column_names()))
                }
                SubqueryLookup::Scalar { .. } => "Scalar subquery".to_owned(),
            },
        };

        push_line(text, depth, &line);
        for input in self.children() {
            input.describe_steps(text, depth + 1);
        }
    }

    fn describe_join(
        &self,
        kind: JoinKind,
        strategy: &str,
        key_exprs: &[Vec<Expr>; 2],
        extra_condition: Option<&Expr>,
    ) -> String {
        let sides = self.children();
        let left_names = sides[LEFT].qualified_names();
        let right_names = sides[RIGHT].qualified_names();

        let mut conditions = Vec::new();
        for (left, right) in key_exprs[LEFT].iter().zip(&key_exprs[RIGHT]) {
            let left = left.to_sql(&left_names);
            let right = right.to_sql(&right_names);
            conditions.push(format!("{left} = {right}"));
        }
        if let Some(condition) = extra_condition {
            conditions.push(condition.to_sql(&self.qualified_names()));
        }

        format!("{kind:?} join {strategy}: {}", conditions.join(" AND "))
    }
}

/// Appends the steps of a single query, or of a union of several.
fn describe_queries(plans: &[Plan], text: &mut String, mut depth: usize) {
    if plans.len() > 1 {
        push_line(text, depth, "Union");
        depth += 1;
    }

    for plan in plans {
        plan.describe_steps(text, depth);
    }
}

fn describe_join_strategy(strategy: &JoinStrategy) -> String {
    match strategy {
        JoinStrategy::Streams(within) => {
            format!("within ({:?}, {:?})", within.before, within.after)
        }
        JoinStrategy::StreamTable => "by table lookup".to_owned(),
        JoinStrategy::Temporal => "as of event time".to_owned(),
        JoinStrategy::TableTable => "by primary key".to_owned(),
        JoinStrategy::ForeignKey => "by foreign key".to_owned(),
    }
}

fn describe_ranking(ranking: &Ranking) -> String {
    let names = ranking.input.column_names();
    let (partition, order) = names[ranking.result_width..].split_at(ranking.partition_width);
    format!(
        "Top {}: {}",
        ranking.max_rank,
        describe_order(&partition.join(", "), order, &ranking.sort_keys)
    )
}

/// Describes aggregates with `OVER`. `names` holds the names of the input's columns, followed by those of the results.
fn describe_over_aggregation(over: &OverAggregation, names: &[String]) -> String {
    let calls: Vec<String> = over
        .aggregates
        .iter()
        .map(|call| call.to_sql(names))
        .collect();
    let result_names = &names[over.input.columns.len()..];
    let mut results = Vec::new();
    for (value, name) in over.results.iter().zip(result_names) {
        results.push(format!("{} AS {name}", value.to_sql(&calls)));
    }

    let frame = &over.frame;
    let partition = Expr::list_to_sql(&frame.partition_by, names);
    let order_by: Vec<String> = frame
        .order_by
        .iter()
        .map(|expr| expr.to_sql(names))
        .collect();
    let order = describe_order(&partition, &order_by, &frame.sort_keys);

    let filter = match &over.filter {
        Some(condition) => format!(" where {}", condition.to_sql(names)),
        None => String::new(),
    };

    format!(
        "Aggregate over {} preceding rows: {} {order}{filter}",
        over.frame.preceding,
        results.join(", ")
    )
}

fn describe_order(partition: &str, order: &[String], sort_keys: &[SortKey]) -> String {
    let order = order.iter().zip(sort_keys);
    let order: Vec<String> = order
        .map(|(name, key)| format!("{name} {}", if key.is_descending { "DESC" } else { "ASC" }))
        .collect();
    format!("partition by [{partition}] order by [{}]", order.join(", "))
}
