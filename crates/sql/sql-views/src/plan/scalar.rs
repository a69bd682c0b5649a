//! The stored form of an expression.

use crate::plan::literal::{ColumnType, Literal};
use datafusion::logical_expr::Operator;
use serde::{Deserialize, Serialize};

/// The binary operators that a plan can have, with their stored names.
const BINARY_OPERATORS: [(&str, Operator); 25] = [
    ("=", Operator::Eq),
    ("<>", Operator::NotEq),
    ("<", Operator::Lt),
    ("<=", Operator::LtEq),
    (">", Operator::Gt),
    (">=", Operator::GtEq),
    ("+", Operator::Plus),
    ("-", Operator::Minus),
    ("*", Operator::Multiply),
    ("/", Operator::Divide),
    ("%", Operator::Modulo),
    ("AND", Operator::And),
    ("OR", Operator::Or),
    ("IS DISTINCT FROM", Operator::IsDistinctFrom),
    ("IS NOT DISTINCT FROM", Operator::IsNotDistinctFrom),
    ("~", Operator::RegexMatch),
    ("~*", Operator::RegexIMatch),
    ("!~", Operator::RegexNotMatch),
    ("!~*", Operator::RegexNotIMatch),
    ("&", Operator::BitwiseAnd),
    ("|", Operator::BitwiseOr),
    ("#", Operator::BitwiseXor),
    (">>", Operator::BitwiseShiftRight),
    ("<<", Operator::BitwiseShiftLeft),
    ("||", Operator::StringConcat),
];

/// An expression in postfix order: each term follows its operands. Storing and loading it needs no recursion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Scalar(pub(crate) Vec<Term>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Term {
    Column(usize),
    Literal(Literal),
    Unary(Unary),
    /// An operator of [`BINARY_OPERATORS`].
    Binary(String),
    /// The operands are the text and the pattern.
    Like {
        is_similar_to: bool,
        is_negated: bool,
        ignores_case: bool,
        escape: Option<char>,
    },
    /// The operands are the value and its two bounds.
    Between {
        is_negated: bool,
    },
    /// The operands are the value and the items of the list.
    InList {
        is_negated: bool,
        length: usize,
    },
    /// The operands are the optional value, a condition and a result for each branch, and the optional default.
    Case {
        has_value: bool,
        branches: usize,
        has_default: bool,
    },
    Cast(ColumnType),
    TryCast(ColumnType),
    Call {
        function: FunctionName,
        arguments: usize,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unary {
    Not,
    Negative,
    IsNull,
    IsNotNull,
    IsTrue,
    IsNotTrue,
    IsFalse,
    IsNotFalse,
}

/// Identifies a scalar function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FunctionName {
    pub(crate) name: String,
    /// The types of the arguments and then of the result, if the function accepts only those. Otherwise empty.
    pub(crate) signature: Vec<ColumnType>,
}

impl Term {
    /// Returns `None` if a plan cannot have this operator.
    pub(crate) fn binary(operator: Operator) -> Option<Term> {
        let (name, _) = BINARY_OPERATORS
            .iter()
            .find(|(_, known)| *known == operator)?;

        Some(Term::Binary((*name).to_owned()))
    }
}

/// Returns the operator with this stored name.
pub(crate) fn binary_operator(name: &str) -> Option<Operator> {
    let (_, operator) = BINARY_OPERATORS.iter().find(|(known, _)| *known == name)?;

    Some(*operator)
}

impl Scalar {
    pub(crate) fn column(position: usize) -> Scalar {
        Scalar(vec![Term::Column(position)])
    }

    pub(crate) fn literal(literal: Literal) -> Scalar {
        Scalar(vec![Term::Literal(literal)])
    }

    /// Applies `term` to `operands`.
    pub(crate) fn apply(term: Term, operands: impl IntoIterator<Item = Scalar>) -> Scalar {
        let mut terms: Vec<Term> = operands.into_iter().flat_map(|operand| operand.0).collect();
        terms.push(term);

        Scalar(terms)
    }

    pub(crate) fn unary(self, operator: Unary) -> Scalar {
        Scalar::apply(Term::Unary(operator), [self])
    }

    /// # Panics
    ///
    /// Panics if a plan cannot have this operator.
    pub(crate) fn binary(self, operator: Operator, right: Scalar) -> Scalar {
        let term = Term::binary(operator).expect("the lowering should use only known operators");

        Scalar::apply(term, [self, right])
    }

    /// Returns `CASE WHEN condition THEN self END`.
    pub(crate) fn only_if(self, condition: Scalar) -> Scalar {
        let case = Term::Case {
            has_value: false,
            branches: 1,
            has_default: false,
        };

        Scalar::apply(case, [condition, self])
    }

    /// Returns the position if the expression is only a column.
    pub(crate) fn as_column(&self) -> Option<usize> {
        match self.0[..] {
            [Term::Column(position)] => Some(position),
            _ => None,
        }
    }

    pub(crate) fn is_literal(&self) -> bool {
        matches!(self.0[..], [Term::Literal(_)])
    }
}
