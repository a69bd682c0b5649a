//! The rows that a query reads: those of a source, or of several that are joined.

use crate::ast::{From, Join, JoinKind, Within};
use crate::compile::{Column, OwnTypes, Part};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, Layout};
use crate::planner::plan::Plan;
use crate::source::{PSEUDO, Source, Windowing};
use conditions::{Conditions, all_of};
use std::sync::Arc;
pub(crate) use subqueries::{Probe, Subquery};

mod conditions;
mod queries;
mod subqueries;

/// Rows with named columns, as streams or as a table.
#[derive(Debug)]
pub(crate) struct Relation {
    pub(crate) node: Node,
    pub(crate) columns: Vec<Column>,
    pub(crate) is_table: bool,
    /// How the key of its records is written.
    pub(crate) key: Layout,
    pub(crate) window: Option<Windowing>,
    /// For each column of the key what in the row is equal to it; it is known by the first that is a column.
    pub(crate) keys: Vec<Vec<Expr>>,
    /// The first source, whose formats hold for results.
    pub(crate) first: Arc<Source>,
}

#[derive(Debug)]
pub(crate) enum Node {
    /// A source, and which of its columns are used.
    Source(Arc<Source>, Vec<bool>),
    Join(Box<Joined>),
    /// The rows of all these queries.
    Queries(Vec<Plan>),
    /// The newest window of each key, of a table with windows.
    Latest(Box<Relation>),
    /// The rows of all these tables, with a last column that is their key.
    KeyedUnion(Vec<Plan>),
    /// Each row once. Rows of a table get a last column that is their key.
    Distinct(Box<Relation>),
    /// Rows with a last column that holds what they find in a subquery.
    Subquery(Box<Subquery>),
}

/// How rows find each other.
#[derive(Clone, Debug)]
pub(crate) enum How {
    /// Events within a time of each other.
    Streams(Within),
    /// Each event with the table's row of now.
    Lookup,
    /// Rows of two tables with the same key.
    Tables,
    /// Rows of a table with the row of another that they name.
    Foreign,
}

#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) left: Relation,
    pub(crate) right: Relation,
    pub(crate) kind: JoinKind,
    pub(crate) how: How,
    /// Expressions that have to be equal, each over its own row.
    pub(crate) on: [Vec<Expr>; 2],
    /// Has to be true, too, over the rows of both.
    pub(crate) also: Option<Expr>,
    /// Sides whose records get another key first.
    pub(crate) rekeys: [bool; 2],
    pub(crate) key: Layout,
    /// The row ends with columns that hold the key, since no column of the sources always does.
    pub(crate) has_own_key: bool,
}

/// Finds sources by their names.
pub(crate) trait Sources {
    fn source(&self, from: &From) -> Result<Arc<Source>>;
    fn types(&self) -> &OwnTypes;
    fn clock(&self) -> Clock;
    /// How many items the arrays of an aggregate function take, where a setting says so.
    fn limit(&self, aggregate: &str) -> Option<usize>;
}

impl Relation {
    fn of_source(source: Arc<Source>, alias: &str) -> Relation {
        let columns = source.row(alias);
        Relation {
            is_table: source.is_table,
            key: source.key.own(),
            window: source.window,
            keys: (0..source.keys()).map(|at| vec![Expr::column(at, source.columns[at].of.clone())]).collect(),
            node: Node::Source(source.clone(), vec![false; columns.len()]),
            columns,
            first: source,
        }
    }

    /// Its newest windows: rows by the key alone.
    fn latest(self, at: usize) -> Result<Relation> {
        if !self.is_table || self.window.is_none() {
            let hint = "it returns the newest window of each key; remove it";
            return refuse(at, format!("LATEST is for a table with windows: {hint}"));
        }
        let (columns, keys) = (self.columns.clone(), self.keys.clone());
        let (key, first) = (self.key.clone(), self.first.clone());
        Ok(Relation { columns, is_table: true, key, window: None, keys, first, node: Node::Latest(Box::new(self)) })
    }

    /// The rows that a query reads. `keeps` is true where its results are written to a topic.
    pub(crate) fn read(sources: &dyn Sources, from: &From, joins: &[Join], keeps: bool) -> Result<Relation> {
        let one = |from: &From| -> Result<Relation> {
            if !from.queries.is_empty() {
                return Relation::of_queries(sources, from, keeps);
            }
            let source = sources.source(from)?;
            let alias = from.alias.as_ref().unwrap_or(&from.name);
            let relation = Relation::of_source(source, &alias.text);
            if from.is_latest { relation.latest(from.name.at) } else { Ok(relation) }
        };
        let mut relation = one(from)?;
        for join in joins {
            let right = one(&join.with)?;
            let alias = &right.columns[0].table;
            if relation.columns.iter().any(|column| column.table == *alias) {
                return refuse(
                    join.with.name.at,
                    format!("duplicate source name {alias}; add an alias: JOIN {alias} b"),
                );
            }
            relation = relation.join(sources, join, right)?;
        }
        Ok(relation)
    }

    /// If its records have exactly these expressions as their key, in this order.
    fn is_keyed_by(&self, on: &[Expr]) -> bool {
        let is_key = |(equal, one): (&Vec<Expr>, &Expr)| equal.contains(one);
        !self.keys.is_empty() && self.keys.len() == on.len() && self.keys.iter().zip(on).all(is_key)
    }

    fn join(self, sources: &dyn Sources, join: &Join, right: Relation) -> Result<Relation> {
        let left = self;
        let mut conditions = Conditions::read(sources, &left, &right, &join.on)?;
        if right.is_table {
            conditions.find_by_key(&right.keys);
        } else {
            // The order of the conditions means nothing, that of a key's columns does.
            let place = |[one, _]: &[Expr; 2]| left.keys.iter().position(|equal| equal.contains(one));
            conditions.pairs.sort_by_key(|pair| place(pair).unwrap_or(usize::MAX));
        }
        let on = [0, 1].map(|side| conditions.pairs.iter().map(|pair| pair[side].clone()).collect::<Vec<Expr>>());
        let also = all_of(conditions.others);
        let how = left.how(join, &right, &on)?;
        if also.is_some() {
            check_also(join, &how)?;
        }
        let sides = [&left, &right];
        let is_keyed = [0, 1].map(|side| sides[side].is_keyed_by(&on[side]));
        // Windows stay in the key where both sides have the same; else the rows lose them.
        let keeps_windows = is_keyed == [true; 2] && left.window == right.window;
        let stays = |side: usize| is_keyed[side] && (keeps_windows || sides[side].window.is_none());
        let lead = if right.is_table && stays(1) || !stays(0) && stays(1) { 1 } else { 0 };
        let mut key = sides[lead].key.clone();
        key.columns = on[lead].iter().enumerate().map(|(at, one)| (format!("K{at}"), one.of.clone())).collect();
        key.is_wrapped = key.columns.len() != 1;
        if key.format == Format::None || key.check(join.at, true).is_err() {
            if stays(lead) {
                key.check(join.at, true)?;
            }
            key.format = Format::Json;
            key.check(join.at, true)?;
        }
        let rekeys = [0, 1].map(|side| {
            !stays(side)
                || sides[side].key.format != key.format
                || !matches!(how, How::Foreign)
                    && sides[side].key.columns.iter().map(|(_, of)| of).ne(key.columns.iter().map(|(_, of)| of))
        });
        if let How::Foreign = how {
            return Ok(Relation::joined(left, right, join.kind, how, (on, also), [false; 2], key, None));
        }
        let window = if keeps_windows { left.window } else { None };
        Ok(Relation::joined(left, right, join.kind, how, (on, also), rekeys, key, Some(window)))
    }

    fn how(&self, join: &Join, right: &Relation, on: &[Vec<Expr>; 2]) -> Result<How> {
        if let Some(within) = &join.within {
            if self.is_table || right.is_table {
                return refuse(
                    join.at,
                    "WITHIN applies only to stream-stream joins; a table join uses the current row, so remove it",
                );
            }
            return Ok(How::Streams(within.clone()));
        }
        let (name, other) = (&self.columns[0].table, &right.columns[0].table);
        match (self.is_table, right.is_table) {
            (false, false) => refuse(
                join.at,
                format!("say how far apart events of {name} and {other} may be: JOIN {other} WITHIN 1 HOUR ON .."),
            ),
            (true, false) => refuse(
                join.at,
                format!("a stream is joined with a table, not the other way; write FROM {other} JOIN {name}"),
            ),
            (is_table, true) => {
                let keys: Vec<&str> = right.key.columns.iter().map(|(name, _)| name.as_str()).collect();
                let has_same_windows = self.window == right.window && self.is_keyed_by(&on[0]);
                if right.window.is_some() && !has_same_windows {
                    return refuse(
                        join.at,
                        format!("{other} has one row per window; use JOIN LATEST({other}) to get the newest one"),
                    );
                }
                if !right.is_keyed_by(&on[1]) {
                    let keys = keys.join(", ");
                    return refuse(join.at, format!("a join with {other} must use its full key: {keys}"));
                }
                match (is_table, join.kind) {
                    (false, JoinKind::Full | JoinKind::Right) => {
                        refuse(join.at, "a stream cannot be RIGHT or FULL joined with a table; use JOIN or LEFT JOIN")
                    }
                    (false, _) => Ok(How::Lookup),
                    // Each window of a key finds the same row.
                    (true, _) if self.is_keyed_by(&on[0]) && self.window == right.window => Ok(How::Tables),
                    (true, JoinKind::Full | JoinKind::Right) => refuse(
                        join.at,
                        format!("unmatched rows of {other} have no key in {name}; use JOIN or LEFT JOIN"),
                    ),
                    (true, _) => Ok(How::Foreign),
                }
            }
        }
    }

    #[expect(clippy::too_many_arguments, reason = "all of them become fields")]
    fn joined(
        left: Relation,
        right: Relation,
        kind: JoinKind,
        how: How,
        (on, also): ([Vec<Expr>; 2], Option<Expr>),
        rekeys: [bool; 2],
        key: Layout,
        window: Option<Option<Windowing>>,
    ) -> Relation {
        let width = left.columns.len();
        let mut columns = [&left.columns[..], &right.columns[..]].concat();
        let equal = |relation: &Relation, one: &Expr, shift: usize| {
            let same = relation.keys.iter().find(|equal| equal.contains(one));
            let equal = same.cloned().unwrap_or_else(|| vec![one.clone()]);
            equal.into_iter().map(|one| one.shifted(shift)).collect::<Vec<Expr>>()
        };
        let mut keys: Vec<Vec<Expr>> =
            on[0].iter().zip(&on[1]).map(|(a, b)| [equal(&left, a, 0), equal(&right, b, width)].concat()).collect();
        let is_foreign = matches!(how, How::Foreign);
        let has_own_key = !is_foreign
            && (kind == JoinKind::Full || keys.iter().any(|equal| !equal.iter().any(|one| one.as_column().is_some())));
        if has_own_key {
            for (at, equal) in keys.iter_mut().enumerate() {
                let mut name = if at == 0 { "ROWKEY".to_owned() } else { format!("ROWKEY_{at}") };
                let mut next = at + 1;
                while columns.iter().any(|column| column.name == name) {
                    name = format!("ROWKEY_{next}");
                    next += 1;
                }
                let own = Expr::column(columns.len(), on[0][at].of.clone());
                *equal = if kind == JoinKind::Full { vec![own] } else { [&equal[..], &[own]].concat() };
                columns.push(Column { table: String::new(), name, of: on[0][at].of.clone(), part: Part::Key });
            }
        }
        let (keys, own) = if is_foreign { (left.keys.clone(), left.key.clone()) } else { (keys, key.clone()) };
        Relation {
            is_table: left.is_table && right.is_table,
            window: window.unwrap_or(left.window),
            key: own,
            keys,
            first: left.first.clone(),
            columns,
            node: Node::Join(Box::new(Joined { left, right, kind, how, on, also, rekeys, key, has_own_key })),
        }
    }

    /// Notes which columns are wanted, so that sources read no others.
    pub(crate) fn use_columns(&mut self, wanted: &[bool]) {
        match &mut self.node {
            Node::Source(_, used) => used.iter_mut().zip(wanted).for_each(|(used, wanted)| *used |= wanted),
            // Queries in brackets have told their sources already.
            Node::Queries(_) | Node::KeyedUnion(_) | Node::Distinct(_) => {}
            Node::Subquery(subquery) => subquery.use_columns(wanted),
            Node::Latest(windows) => {
                // By these the newest window is found.
                let is_needed = |column: &Column| PSEUDO.contains(&column.name.as_str());
                let wanted = wanted.iter().zip(&windows.columns).map(|(wanted, column)| *wanted || is_needed(column));
                let wanted: Vec<bool> = wanted.collect();
                windows.use_columns(&wanted);
            }
            Node::Join(join) => {
                let width = join.left.columns.len();
                let Joined { left, right, on, also, .. } = &mut **join;
                let mut wanted = wanted.to_vec();
                also.iter().for_each(|also| also.each_column(&mut |at| wanted[at] = true));
                for (side, relation, shift) in [(0, left, 0), (1, right, width)] {
                    let mut wanted = wanted[shift..shift + relation.columns.len()].to_vec();
                    on[side].iter().for_each(|one| one.each_column(&mut |at| wanted[at] = true));
                    relation.use_columns(&wanted);
                }
            }
        }
    }

    /// The relations that it is made of.
    pub(crate) fn parts(&self) -> Vec<&Relation> {
        match &self.node {
            Node::Source(..) => Vec::new(),
            Node::Queries(plans) | Node::KeyedUnion(plans) => plans.iter().map(|plan| &plan.relation).collect(),
            Node::Latest(all) | Node::Distinct(all) => vec![all],
            Node::Join(join) => vec![&join.left, &join.right],
            Node::Subquery(subquery) => vec![&subquery.outer, &subquery.inner],
        }
    }

    /// Visits what is read, each with the columns that are used.
    pub(crate) fn visit(&self, see: &mut dyn FnMut(&Arc<Source>, &[bool])) {
        if let Node::Source(source, used) = &self.node {
            see(source, used);
        }
        self.parts().into_iter().for_each(|part| part.visit(see));
    }

    /// Whether the records of a topic give results of their own, and are not only looked up.
    pub(crate) fn is_driven_by(&self, topic: &str) -> bool {
        match &self.node {
            Node::Source(source, _) => source.topic == topic,
            Node::Join(join) if matches!(join.how, How::Lookup) => join.left.is_driven_by(topic),
            Node::Subquery(subquery) => subquery.outer.is_driven_by(topic),
            _ => self.parts().into_iter().any(|part| part.is_driven_by(topic)),
        }
    }

    /// The streams and tables that are read.
    pub(crate) fn sources(&self) -> Vec<Arc<Source>> {
        let mut found: Vec<Arc<Source>> = Vec::new();
        self.visit(&mut |source, _| {
            if !found.iter().any(|known| known.name == source.name) {
                found.push(source.clone());
            }
        });
        found
    }

    /// Adds what the rows of its stores hold.
    pub(crate) fn describe_state(&self, text: &mut String) {
        match &self.node {
            Node::Source(source, used) => {
                let used = self.columns.iter().zip(used).filter(|(_, used)| **used);
                let columns: Vec<String> = used.map(|(column, _)| format!("{} {}", column.name, column.of)).collect();
                text.push_str(&format!("{}: {}\n", source.topic, columns.join(", ")));
            }
            Node::Queries(plans) | Node::KeyedUnion(plans) => plans.iter().for_each(|plan| plan.describe_state(text)),
            Node::Subquery(subquery) => subquery.describe_state(text),
            Node::Distinct(all) => {
                all.describe_state(text);
                let types: Vec<String> = all.columns.iter().map(|column| column.of.to_string()).collect();
                text.push_str(&format!("distinct: {}\n", types.join(", ")));
            }
            Node::Latest(windows) => windows.describe_state(text),
            Node::Join(join) => {
                join.left.describe_state(text);
                join.right.describe_state(text);
            }
        }
    }

    /// The topics that are read.
    pub(crate) fn topics(&self) -> Vec<String> {
        let mut found = Vec::new();
        self.visit(&mut |source, _| {
            if !found.contains(&source.topic) {
                found.push(source.topic.clone());
            }
        });
        found
    }

    /// The topics that are read, with the types of the columns that are used.
    pub(crate) fn schema(&self) -> String {
        let mut text = String::new();
        self.visit(&mut |source, used| {
            text.push_str(&source.topic);
            for (column, _) in source.columns.iter().zip(used).filter(|(_, used)| **used) {
                text.push_str(&format!(" {} {}", column.name, column.of));
            }
            text.push(';');
        });
        text
    }
}

/// Events tell when their time is over that they have found no partner, and what they were compared with is gone then.
fn check_also(join: &Join, how: &How) -> Result<()> {
    match (how, join.kind) {
        (How::Streams(_), JoinKind::Left | JoinKind::Right) | (_, JoinKind::Full) => {
            refuse(join.at, "this outer join supports only equality conditions; move the others to WHERE")
        }
        _ => Ok(()),
    }
}

impl Refused {
    /// For what only streams can do.
    pub(crate) fn for_streams(at: usize, what: &str) -> Refused {
        Refused::new(at, format!("{what} requires a stream, not a table"))
    }
}
