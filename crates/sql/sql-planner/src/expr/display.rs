//! Formats compiled expressions as SQL, for `EXPLAIN`.

use super::{ArithmeticOp, ComparisonOp, Expr, ExprKind};
use crate::cast::format_value;
use crate::types::Type;
use crate::value::Value;

impl Expr {
    /// Formats the expression. `columns` holds the name of each input column.
    pub(crate) fn to_sql(&self, columns: &[String]) -> String {
        let sql = |part: &Expr| part.to_sql(columns);
        let infix =
            |a: &Expr, operator: &str, b: &Expr| format!("({} {operator} {})", sql(a), sql(b));
        let call = |name: &str| {
            let mut arguments = Vec::new();
            self.for_each_child(&mut |part| arguments.push(sql(part)));
            format!("{name}({})", arguments.join(", "))
        };
        match &self.kind {
            ExprKind::Literal(Value::Null) => "NULL".to_owned(),
            ExprKind::Literal(value) if self.ty.is_number() || self.ty == Type::Boolean => {
                format_value(value, &self.ty)
            }
            ExprKind::Literal(value) => {
                format!("'{}'", format_value(value, &self.ty).replace('\'', "''"))
            }
            ExprKind::Column(at) => columns[*at].clone(),
            ExprKind::Local(at) => format!("x{at}"),
            ExprKind::Compare(comparison, a, b) => infix(a, comparison.symbol(), b),
            ExprKind::Arithmetic(operator, a, b) => infix(a, operator.symbol(), b),
            ExprKind::IsDistinctFrom(a, b) => infix(a, "IS DISTINCT FROM", b),
            ExprKind::And(a, b) => infix(a, "AND", b),
            ExprKind::Or(a, b) => infix(a, "OR", b),
            ExprKind::Concat(a, b) => infix(a, "||", b),
            ExprKind::Like(a, b, None) => infix(a, "LIKE", b),
            ExprKind::Like(a, b, Some(escape)) => {
                format!("({} LIKE {} ESCAPE '{escape}')", sql(a), sql(b))
            }
            ExprKind::Not(a) => format!("(NOT {})", sql(a)),
            ExprKind::IsNull(a) => format!("({} IS NULL)", sql(a)),
            ExprKind::Negate(a) => format!("(-{})", sql(a)),
            ExprKind::In(a, list) => {
                format!("({} IN ({}))", sql(a), Expr::list_to_sql(list, columns))
            }
            ExprKind::Case(whens, otherwise) => {
                let whens = whens
                    .iter()
                    .map(|(when, then)| format!("WHEN {} THEN {}", sql(when), sql(then)));
                let parts: Vec<String> = whens
                    .chain(otherwise.iter().map(|a| format!("ELSE {}", sql(a))))
                    .collect();
                format!("CASE {} END", parts.join(" "))
            }
            ExprKind::Cast(a) => format!("CAST({} AS {})", sql(a), self.ty),
            ExprKind::Item(a, index) | ExprKind::Entry(a, index) => {
                format!("{}[{}]", sql(a), sql(index))
            }
            ExprKind::Field(a, at) => match &a.ty {
                Type::Struct(fields) => format!("{}->{}", sql(a), fields[*at].0),
                _ => unreachable!("only a struct should have fields"),
            },
            ExprKind::Array(items) => format!("ARRAY[{}]", Expr::list_to_sql(items, columns)),
            ExprKind::Map(_) => call("MAP"),
            ExprKind::Struct(_) => call("STRUCT"),
            ExprKind::Call(function, _) => call(function.name),
            ExprKind::Now(_) => call("NOW"),
            ExprKind::Json(_) => call("TO_JSON_STRING"),
            ExprKind::HigherOrder(function, ..) => call(&format!("{function:?}").to_uppercase()),
        }
    }

    /// Formats expressions as a comma-separated list.
    pub(crate) fn list_to_sql(list: &[Expr], columns: &[String]) -> String {
        list.iter()
            .map(|one| one.to_sql(columns))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

impl ComparisonOp {
    fn symbol(self) -> &'static str {
        match self {
            ComparisonOp::Equal => "=",
            ComparisonOp::NotEqual => "<>",
            ComparisonOp::Less => "<",
            ComparisonOp::LessOrEqual => "<=",
            ComparisonOp::Greater => ">",
            ComparisonOp::GreaterOrEqual => ">=",
        }
    }
}

impl ArithmeticOp {
    fn symbol(self) -> &'static str {
        match self {
            ArithmeticOp::Add => "+",
            ArithmeticOp::Subtract => "-",
            ArithmeticOp::Multiply => "*",
            ArithmeticOp::Divide => "/",
            ArithmeticOp::Remainder => "%",
        }
    }
}
