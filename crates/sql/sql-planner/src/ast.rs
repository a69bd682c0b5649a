//! The abstract syntax tree of statements.

use crate::decimal::Decimal;
use crate::names::{Name, TypeName};
use crate::types::Type;
use crate::value::Value;
use std::time::Duration;

mod visit;

/// An expression and its position in the text.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(crate) pos: usize,
    pub(crate) kind: ExpressionKind,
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
    Distinct,
    NotDistinct,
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
    /// The evaluated result of a subquery.
    SubqueryResult(Vec<Value>, Type),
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
    pub(crate) name: Name,
    pub(crate) ty: TypeName,
    pub(crate) role: DeclaredColumnRole,
}

/// `name = value` in `WITH (..)`.
#[derive(Clone, Debug)]
pub(crate) struct WithOption {
    pub(crate) name: Name,
    pub(crate) value: String,
}

#[derive(Clone, Debug)]
pub(crate) enum SelectItem {
    Wildcard,
    QualifiedWildcard(Name),
    /// `struct->*`, which selects every field of a struct.
    Fields(Expression),
    Value(Expression, Option<Name>),
}

#[derive(Clone, Debug)]
pub(crate) struct FromClause {
    /// The source name; empty for a `SELECT` without `FROM`.
    pub(crate) name: Name,
    pub(crate) alias: Option<Name>,
    /// The subqueries that provide the rows, whose results are concatenated. Empty if `name` refers to a stream or
    /// table.
    pub(crate) queries: Vec<Select>,
    /// Whether to keep only the latest window of each key.
    pub(crate) latest_window_only: bool,
}

impl FromClause {
    pub(crate) fn source(name: Name) -> FromClause {
        FromClause { name, alias: None, queries: Vec::new(), latest_window_only: false }
    }

    pub(crate) fn queries(name: Name, queries: Vec<Select>) -> FromClause {
        FromClause { queries, ..FromClause::source(name) }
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
    pub(crate) name: Name,
    pub(crate) is_table: bool,
    pub(crate) or_replace: bool,
    pub(crate) if_not_exists: bool,
    pub(crate) read_only: bool,
    pub(crate) settings: Vec<WithOption>,
}

/// An `ASSERT` statement in a test script.
#[derive(Clone, Debug)]
pub(crate) enum Assert {
    Values { name: Name, columns: Vec<Name>, values: Vec<Expression> },
    Source { name: Name, is_table: bool, columns: Vec<ColumnDefinition>, settings: Vec<WithOption> },
    Topic { name: Name },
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
    InsertSelect(Name, Box<Select>),
    InsertValues {
        name: Name,
        columns: Vec<Name>,
        values: Vec<Expression>,
    },
    Drop {
        name: Name,
        is_table: bool,
        if_exists: bool,
        delete_topic: bool,
    },
    Alter {
        name: Name,
        is_table: bool,
        columns: Vec<ColumnDefinition>,
    },
    CreateType {
        name: Name,
        if_not_exists: bool,
        ty: TypeName,
    },
    DropType {
        name: Name,
        if_exists: bool,
    },
    Set(String, String),
    Unset(String),
    Define(String, String),
    Undefine(String),
    Show {
        object_type: Name,
    },
    Describe {
        name: Name,
        is_function: bool,
    },
    Explain(Box<Statement>),
    /// `EXPLAIN` of a running query.
    ExplainQuery(Name),
    /// Terminates, pauses or resumes a query, or all queries if `None`.
    QueryControl(QueryControl, Option<Name>),
    Select(Box<Select>),
    Print {
        topic: Name,
        from_beginning: bool,
        limit: Option<usize>,
    },
    Assert(Assert),
}
