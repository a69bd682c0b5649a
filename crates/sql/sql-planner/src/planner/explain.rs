//! Describes a query plan for `EXPLAIN`. Each step is one line, and its inputs are indented below it.

use crate::ast::{JoinKind, SortKey};
use crate::expr::Expr;
use crate::planner::plan::Plan;
use crate::planner::query::{PersistentQuery, QueryBody};
use crate::planner::relation::{
    JoinStrategy, OverAggregation, Ranking, Relation, RelationNode, SubqueryLookup,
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
        let keys = group.group_exprs.iter().map(|one| one.to_sql(&names));
        let bounds = ["WINDOWSTART", "WINDOWEND"].map(str::to_owned);
        keys.chain(bounds)
            .chain(group.aggregates.iter().map(|call| call.to_sql(&names)))
            .collect()
    }

    fn describe_steps(&self, text: &mut String, depth: usize) {
        let (input, names) = (self.relation.column_names(), self.projection_input_names());
        let columns = self
            .columns
            .iter()
            .map(|column| match column.value.to_sql(&names) {
                value if value == column.name => value,
                value => format!("{value} AS {}", column.name),
            });
        let mut steps = vec![format!(
            "Project: {}",
            columns.collect::<Vec<_>>().join(", ")
        )];
        steps.extend(
            self.partition
                .iter()
                .map(|by| format!("Partition by: {}", Expr::list_to_sql(by, &input))),
        );
        if let Some(group) = &self.group {
            steps.extend(
                group
                    .having
                    .iter()
                    .map(|test| format!("Having: {}", test.to_sql(&names))),
            );
            let (keys, calls) = (
                &names[..group.group_exprs.len()],
                &names[group.group_exprs.len() + 2..],
            );
            let window = group
                .window
                .as_ref()
                .map(|window| format!(" window {:?}", window.window_kind));
            let (calls, keys, window) = (
                calls.join(", "),
                keys.join(", "),
                window.unwrap_or_default(),
            );
            steps.push(format!("Aggregate: {calls} by [{keys}]{window}"));
        }
        steps.extend(
            self.filter
                .iter()
                .map(|test| format!("Filter: {}", test.to_sql(&input))),
        );
        for (level, step) in steps.iter().enumerate() {
            push_line(text, depth + level, step);
        }
        self.relation.describe_steps(text, depth + steps.len());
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
        if sources.all(|table| Some(table) == first) {
            return self
                .columns
                .iter()
                .map(|column| column.name.clone())
                .collect();
        }
        self.qualified_names()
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

    fn describe_steps(&self, text: &mut String, depth: usize) {
        let line = match &self.node {
            RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) => {
                let is_union = plans.len() > 1;
                if is_union {
                    push_line(text, depth, "Union");
                }
                plans
                    .iter()
                    .for_each(|plan| plan.describe_steps(text, depth + usize::from(is_union)));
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
            RelationNode::Join(join) => {
                let strategy = match &join.strategy {
                    JoinStrategy::Streams(within) => {
                        format!("within ({:?}, {:?})", within.before, within.after)
                    }
                    JoinStrategy::StreamTable => "by table lookup".to_owned(),
                    JoinStrategy::Temporal => "as of event time".to_owned(),
                    JoinStrategy::TableTable => "by primary key".to_owned(),
                    JoinStrategy::ForeignKey => "by foreign key".to_owned(),
                };
                self.describe_join(
                    join.kind,
                    &strategy,
                    &join.join_key_exprs,
                    join.extra_condition.as_ref(),
                )
            }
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
        self.children()
            .into_iter()
            .for_each(|input| input.describe_steps(text, depth + 1));
    }

    fn describe_join(
        &self,
        kind: JoinKind,
        strategy: &str,
        keys: &[Vec<Expr>; 2],
        rest: Option<&Expr>,
    ) -> String {
        let sides: Vec<Vec<String>> = self
            .children()
            .into_iter()
            .map(Relation::qualified_names)
            .collect();
        let pairs = keys[0].iter().zip(&keys[1]);
        let equalities =
            pairs.map(|(a, b)| format!("{} = {}", a.to_sql(&sides[0]), b.to_sql(&sides[1])));
        let tests: Vec<String> = equalities
            .chain(rest.map(|test| test.to_sql(&self.qualified_names())))
            .collect();
        format!("{kind:?} join {strategy}: {}", tests.join(" AND "))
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

/// `names` holds the names of the input's columns, followed by those of the results.
fn describe_over_aggregation(over: &OverAggregation, names: &[String]) -> String {
    let calls: Vec<String> = over
        .aggregates
        .iter()
        .map(|call| call.to_sql(names))
        .collect();
    let results = over.results.iter().zip(&names[over.input.columns.len()..]);
    let results: Vec<String> = results
        .map(|(value, name)| format!("{} AS {name}", value.to_sql(&calls)))
        .collect();
    let order: Vec<String> = over
        .frame
        .order_by
        .iter()
        .map(|by| by.to_sql(names))
        .collect();
    let order = describe_order(
        &Expr::list_to_sql(&over.frame.partition_by, names),
        &order,
        &over.frame.sort_keys,
    );
    let filter = over
        .filter
        .as_ref()
        .map(|test| format!(" where {}", test.to_sql(names)))
        .unwrap_or_default();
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
