//! The abstract syntax tree of statements.

use crate::decimal::Decimal;
use crate::names::{Identifier, TypeName};
use crate::plain_view::PlainView;
use std::fmt;
use std::time::Duration;

mod visit;

/// An expression and its position in the text.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(crate) pos: usize,
    pub(crate) kind: ExpressionKind,
}

/// The `OVER` clause of `ROW_NUMBER`.
#[derive(Clone, Debug)]
pub(crate) struct RowNumber {
    pub(crate) partition_by: Vec<Expression>,
    pub(crate) order_by: Vec<(Expression, SortKey)>,
    /// The highest row number that the outer query keeps. The planner sets it.
    pub(crate) max_rank: Option<i64>,
}

/// An aggregate call with `OVER (PARTITION BY .. ORDER BY .. ROWS n PRECEDING)`.
#[derive(Clone, Debug)]
pub(crate) struct OverAggregate {
    pub(crate) call: Expression,
    pub(crate) partition_by: Vec<Expression>,
    pub(crate) order_by: Vec<(Expression, SortKey)>,
    pub(crate) preceding: u64,
}

/// The order of one `ORDER BY` item in `OVER`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SortKey {
    pub(crate) is_descending: bool,
    pub(crate) nulls_first: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinaryOp {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    IsDistinctFrom,
    IsNotDistinctFrom,
    Concat,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Clone, Debug)]
pub(crate) enum ExpressionKind {
    Null,
    Boolean(bool),
    Int(i32),
    BigInt(i64),
    Decimal(Decimal),
    Double(f64),
    Text(String),
    /// A literal that starts with its type, such as `DATE '2026-01-31'`.
    TypedLiteral(String, TypeName),
    /// An `INTERVAL` literal. A day is always 24 hours, because the time zone is UTC.
    Interval {
        months: i64,
        millis: i64,
    },
    /// `ROW_NUMBER() OVER (..)`. The planner moves its expressions to the select list, so traversals skip them.
    RowNumber(Box<RowNumber>),
    /// An aggregate over a frame of rows. The planner replaces it with a column, so traversals skip its expressions.
    OverAggregate(Box<OverAggregate>),
    Column {
        table: Option<String>,
        name: String,
    },
    /// A function call. `COUNT(*)` has `star` set and no arguments.
    Call {
        name: String,
        arguments: Vec<Expression>,
        has_star_argument: bool,
    },
    Lambda {
        names: Vec<String>,
        body: Box<Expression>,
    },
    Negate(Box<Expression>),
    Not(Box<Expression>),
    Binary(BinaryOp, Box<Expression>, Box<Expression>),
    Between {
        value: Box<Expression>,
        low: Box<Expression>,
        high: Box<Expression>,
    },
    In {
        value: Box<Expression>,
        list: Vec<Expression>,
    },
    Like {
        value: Box<Expression>,
        pattern: Box<Expression>,
        escape: Option<char>,
    },
    IsNull(Box<Expression>),
    Case {
        operand: Option<Box<Expression>>,
        when_clauses: Vec<(Expression, Expression)>,
        else_result: Option<Box<Expression>>,
    },
    Cast(Box<Expression>, TypeName),
    Index(Box<Expression>, Box<Expression>),
    Field(Box<Expression>, String),
    Array(Vec<Expression>),
    Map(Vec<(Expression, Expression)>),
    Struct(Vec<(String, Expression)>),
    /// A subquery used as a value or a list.
    Query(Box<Select>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DeclaredColumnRole {
    Value,
    Key,
    PrimaryKey,
    Headers,
    Header(String),
}

#[derive(Clone, Debug)]
pub(crate) struct ColumnDefinition {
    pub(crate) name: Identifier,
    pub(crate) ty: TypeName,
    pub(crate) role: DeclaredColumnRole,
}

/// `name = value` in `WITH (..)`.
#[derive(Clone, Debug)]
pub(crate) struct WithOption {
    pub(crate) name: Identifier,
    pub(crate) value: String,
}

#[derive(Clone, Debug)]
pub(crate) enum SelectItem {
    Wildcard,
    QualifiedWildcard(Identifier),
    /// `struct->*`, which selects every field of a struct.
    Fields(Expression),
    Value(Expression, Option<Identifier>),
}

#[derive(Clone, Debug)]
pub(crate) struct FromClause {
    /// The name of the stream or table. Empty for a `SELECT` without `FROM`.
    pub(crate) name: Identifier,
    pub(crate) alias: Option<Identifier>,
    /// The subqueries in the `FROM` clause. Their results are concatenated to form the input rows. Empty if the clause
    /// names a stream or table.
    pub(crate) queries: Vec<Select>,
    /// Whether to keep only the latest window of each key.
    pub(crate) latest_window_only: bool,
    /// The time after `FOR SYSTEM_TIME AS OF`.
    pub(crate) as_of: Option<Box<Expression>>,
}

/// The supported use of `FOR SYSTEM_TIME AS OF`, for error messages.
pub(crate) const TEMPORAL_JOIN_FORM: &str =
    "FROM stream s [LEFT] JOIN table FOR SYSTEM_TIME AS OF s.ROWTIME [AS] t ON s.x = t.key";

impl FromClause {
    pub(crate) fn from_source(name: Identifier) -> FromClause {
        FromClause {
            name,
            alias: None,
            queries: Vec::new(),
            latest_window_only: false,
            as_of: None,
        }
    }

    pub(crate) fn from_queries(name: Identifier, queries: Vec<Select>) -> FromClause {
        FromClause {
            queries,
            ..FromClause::from_source(name)
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Clone, Debug)]
pub(crate) struct WithinClause {
    pub(crate) before: Duration,
    pub(crate) after: Duration,
    pub(crate) grace: Option<Duration>,
}

#[derive(Clone, Debug)]
pub(crate) struct Join {
    pub(crate) pos: usize,
    pub(crate) kind: JoinKind,
    pub(crate) source: FromClause,
    pub(crate) within: Option<WithinClause>,
    pub(crate) on: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowKind {
    Tumbling(Duration),
    Hopping(Duration, Duration),
    Session(Duration),
}

#[derive(Clone, Debug)]
pub(crate) struct Window {
    pub(crate) pos: usize,
    pub(crate) window_kind: WindowKind,
    pub(crate) grace: Option<Duration>,
    pub(crate) retention: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Emit {
    Changes,
    Final,
}

#[derive(Clone, Debug)]
pub(crate) struct Select {
    pub(crate) pos: usize,
    pub(crate) items: Vec<(usize, SelectItem)>,
    pub(crate) distinct: bool,
    pub(crate) from: FromClause,
    pub(crate) joins: Vec<Join>,
    pub(crate) window: Option<Window>,
    pub(crate) filter: Option<Expression>,
    pub(crate) group_by: Vec<Expression>,
    pub(crate) partition_by: Vec<Expression>,
    pub(crate) having: Option<Expression>,
    pub(crate) order_by: Vec<(Expression, bool)>,
    pub(crate) emit: Option<Emit>,
    pub(crate) limit: Option<usize>,
}

impl Select {
    pub(crate) fn new(pos: usize, items: Vec<(usize, SelectItem)>, from: FromClause) -> Select {
        Select {
            pos,
            items,
            distinct: false,
            from,
            joins: Vec::new(),
            window: None,
            filter: None,
            group_by: Vec::new(),
            partition_by: Vec::new(),
            having: None,
            order_by: Vec::new(),
            emit: None,
            limit: None,
        }
    }
}

/// The part of a `CREATE` statement other than its columns or query.
#[derive(Clone, Debug)]
pub(crate) struct CreateHeader {
    pub(crate) name: Identifier,
    pub(crate) is_table: bool,
    pub(crate) or_replace: bool,
    pub(crate) if_not_exists: bool,
    pub(crate) read_only: bool,
    /// Whether the statement has `MATERIALIZED`. With `AS SELECT`, the planner then derives `is_table` from the query.
    pub(crate) is_view: bool,
    pub(crate) settings: Vec<WithOption>,
}

/// The kinds of objects that have rows. They share one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelationKind {
    Stream,
    Table,
    View,
    MaterializedView,
}

impl fmt::Display for RelationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RelationKind::Stream => "STREAM",
            RelationKind::Table => "TABLE",
            RelationKind::View => "VIEW",
            RelationKind::MaterializedView => "MATERIALIZED VIEW",
        })
    }
}

/// The `DROP` statement of a stream, table or view.
#[derive(Clone, Debug)]
pub(crate) struct DropRelation {
    pub(crate) name: Identifier,
    pub(crate) kind: RelationKind,
    pub(crate) if_exists: bool,
    pub(crate) delete_topic: bool,
    /// Whether the statement also drops the views that depend on the relation.
    pub(crate) cascades: bool,
}

/// An `ASSERT` statement in a test script.
#[derive(Clone, Debug)]
pub(crate) enum AssertStatement {
    Values {
        name: Identifier,
        columns: Vec<Identifier>,
        values: Vec<Expression>,
    },
    Source {
        name: Identifier,
        is_table: bool,
        columns: Vec<ColumnDefinition>,
        settings: Vec<WithOption>,
    },
    Topic {
        name: Identifier,
    },
}

/// A control command for a running query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryControl {
    /// Stops the query permanently and deletes its state.
    Terminate,
    /// Pauses the query.
    Pause,
    /// Resumes a paused query.
    Resume,
}

#[derive(Clone, Debug)]
pub(crate) enum Statement {
    CreateSource(CreateHeader, Vec<ColumnDefinition>),
    CreateAs(CreateHeader, Box<Select>),
    InsertSelect(Identifier, Vec<WithOption>, Box<Select>),
    InsertValues {
        name: Identifier,
        options: Vec<WithOption>,
        columns: Vec<Identifier>,
        rows: Vec<Vec<Expression>>,
    },
    /// The stored declaration of a plain view.
    RestoreView(PlainView),
    Drop(DropRelation),
    Rename {
        name: Identifier,
        kind: RelationKind,
        new_name: Identifier,
    },
    Alter {
        name: Identifier,
        is_table: bool,
        columns: Vec<ColumnDefinition>,
    },
    CreateType {
        name: Identifier,
        if_not_exists: bool,
        ty: TypeName,
    },
    DropType {
        name: Identifier,
        if_exists: bool,
    },
    Set(String, String),
    Unset(String),
    Define(String, String),
    Undefine(String),
    Show {
        object_type: Identifier,
    },
    Describe {
        name: Identifier,
        is_function: bool,
    },
    Explain(Box<Statement>),
    /// `EXPLAIN` of a running query.
    ExplainQuery(Identifier),
    /// Terminates, pauses or resumes a query, or all queries if `None`.
    QueryControl(QueryControl, Option<Identifier>),
    Select(Box<Select>),
    Print {
        topic: Identifier,
        from_beginning: bool,
        limit: Option<usize>,
    },
    Assert(AssertStatement),
}
