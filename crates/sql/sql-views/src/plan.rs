//! The lowered plan of a view, which is stored as JSON.
//!
//! A view's state is keyed by the positions of its operators, so the plan is fixed when the view is created. A later
//! build runs this plan, whatever its own optimizer would choose. Changing the meaning of anything here, or of the
//! state that an operator writes, needs a new [`VERSION`].
//!
//! Columns are referred to by position. Only [`Step`]s and the conditions of joins have expressions.

mod literal;
mod scalar;

pub(crate) use scalar::{FunctionName, Scalar, Term, Unary, binary_operator};

use crate::error::PlanResult;
use datafusion::arrow::compute::SortOptions;
pub(crate) use literal::{ColumnType, Encoded, Literal, column_types, data_types};
use serde::{Deserialize, Serialize};
use sql_batch::BatchError;

/// The version of the plan, and of the state and the internal records of its operators.
pub(crate) const VERSION: u32 = 1;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) version: u32,
    /// The names of all streams and tables in the query, even those that the optimizer found unnecessary.
    pub(crate) sources: Vec<String>,
    pub(crate) inputs: Vec<Input>,
    /// A tree in which each node comes after its children. If it is empty, the result is the union of `inputs`.
    pub(crate) nodes: Vec<Node>,
    /// The first columns of the last node. It can have more, for the key.
    pub(crate) columns: Vec<ResultColumn>,
    pub(crate) key: ResultKey,
    /// DataFusion's description of the plan that this one was lowered from.
    pub(crate) description: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ResultColumn {
    pub(crate) name: String,
    pub(crate) ty: ColumnType,
}

/// What identifies a row of the result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ResultKey {
    /// Nothing, because rows are never removed.
    None,
    /// These columns are the record's key.
    Columns(Vec<usize>),
    /// The record's key is a string that is computed from these columns.
    Generated(Vec<usize>),
}

/// One scan of a stream or table. Each partition runs it on its own.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Input {
    /// The position in [`Plan::sources`].
    pub(crate) source: usize,
    pub(crate) columns: Vec<String>,
    /// Always empty for an [`Operator::Table`], whose records are not its rows.
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Node {
    pub(crate) operator: Operator,
    /// The positions of the child nodes.
    pub(crate) children: Vec<usize>,
    pub(crate) types: Vec<ColumnType>,
}

/// An operator without state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Step {
    Filter(Scalar),
    /// Computes the columns, and casts each to its type if it has another representation of it.
    Project(Vec<(Scalar, ColumnType)>),
    /// Pairs each row with each of these rows.
    Repeat {
        rows: Vec<Encoded>,
        types: Vec<ColumnType>,
    },
    /// Replaces these array columns with their elements, and pads the shorter arrays with `NULL`.
    Unnest {
        columns: Vec<usize>,
        keeps_null_arrays: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Operator {
    /// The rows of these inputs, which read streams.
    Streams {
        inputs: Vec<usize>,
    },
    /// The latest row of each key of an input that reads a table.
    Table {
        input: usize,
    },
    Constant {
        rows: Vec<Encoded>,
    },
    Step(Step),
    Union,
    Join(Join),
    Aggregate(Aggregate),
    TopN(TopN),
    Window(Window),
    TimeFilter(TimeFilter),
    /// Appends a number that tells equal rows apart.
    NumberDuplicates,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Join {
    pub(crate) kind: JoinKind,
    pub(crate) left_keys: Vec<usize>,
    pub(crate) right_keys: Vec<usize>,
    pub(crate) null_keys_match: bool,
    /// A further condition, on the left columns followed by the right ones.
    pub(crate) condition: Option<Scalar>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    Full,
    /// The left rows that have a match.
    Semi,
    /// The left rows that have none.
    Anti,
    /// All left rows, with a column that tells whether they have a match.
    Mark,
}

/// Yields the key columns, followed by the result of each call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Aggregate {
    pub(crate) keys: Vec<usize>,
    pub(crate) calls: Vec<AggregateCall>,
    /// The keys of the groups that exist even without rows, such as the only group of a query without `GROUP BY`.
    pub(crate) permanent_groups: Vec<Encoded>,
    pub(crate) is_append_only: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct AggregateCall {
    pub(crate) method: Method,
    /// The input columns that the call reads. `method` refers to positions in this list.
    pub(crate) columns: Vec<usize>,
    /// The boolean input column of a `FILTER` clause.
    pub(crate) filter: Option<usize>,
    pub(crate) is_distinct: bool,
}

/// How an aggregate follows changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Method {
    Count,
    Sum,
    Variance {
        is_sample: bool,
        is_standard_deviation: bool,
    },
    /// The first column of the first row in this order. This covers `min`, `max`, `bool_and` and `first_value`.
    First {
        order: Vec<SortKey>,
        skips_nulls: bool,
    },
    /// DataFusion computes the function from all rows of the group whenever one changes.
    Recompute {
        name: String,
        arguments: Vec<Scalar>,
        order: Vec<SortKey>,
        skips_nulls: bool,
    },
}

/// Yields the rows at some positions of each partition, with their position from 1 in an extra column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TopN {
    pub(crate) partition: Vec<usize>,
    pub(crate) order: Vec<SortKey>,
    pub(crate) offset: usize,
    pub(crate) limit: Option<usize>,
    pub(crate) is_append_only: bool,
}

/// Appends the result of each call to the input columns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) partition: Vec<usize>,
    pub(crate) order: Vec<SortKey>,
    pub(crate) calls: Vec<WindowCall>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct WindowCall {
    pub(crate) name: String,
    pub(crate) is_aggregate: bool,
    pub(crate) arguments: Vec<Scalar>,
    pub(crate) filter: Option<usize>,
    pub(crate) is_distinct: bool,
    pub(crate) skips_nulls: bool,
    pub(crate) units: FrameUnits,
    pub(crate) start: FrameBound,
    pub(crate) end: FrameBound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FrameUnits {
    Rows,
    Range,
    Groups,
}

/// A bound of a window frame. A distance of `NULL` is unbounded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum FrameBound {
    Preceding(Literal),
    CurrentRow,
    Following(Literal),
}

/// Keeps the rows for which a comparison of a column with a function of the current time is true.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TimeFilter {
    pub(crate) column: usize,
    pub(crate) comparison: Comparison,
    /// An expression whose only column is the current time.
    pub(crate) threshold: Scalar,
    /// Whether the threshold never decreases, so that the rows below it need not be stored.
    pub(crate) is_monotonic: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Comparison {
    Less,
    LessOrEqual,
    GreaterOrEqual,
    Greater,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SortKey {
    pub(crate) column: usize,
    pub(crate) is_descending: bool,
    pub(crate) nulls_first: bool,
}

impl SortKey {
    pub(crate) fn options(self) -> SortOptions {
        SortOptions::new(self.is_descending, self.nulls_first)
    }
}

impl Plan {
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a plan should have no map with other keys than strings")
    }

    /// Parses a stored plan. Reads the version first, so that a newer format is not reported as damage.
    pub(crate) fn from_json(json: &str) -> PlanResult<Plan> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }

        let damaged = |error| {
            BatchError::new(
                "XX001",
                format!("the stored plan of the view is damaged: {error}"),
            )
        };

        let version = serde_json::from_str::<Versioned>(json)
            .map_err(damaged)?
            .version;
        if version != VERSION {
            let message = format!(
                "the view's plan has version {version}, but this build reads only {VERSION}; upgrade"
            );
            return Err(BatchError::new("0A000", message));
        }

        serde_json::from_str(json).map_err(damaged)
    }

    pub(crate) fn is_stateless(&self) -> bool {
        self.nodes.is_empty()
    }

    pub(crate) fn follows_clock(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| matches!(node.operator, Operator::TimeFilter(_)))
    }
}
