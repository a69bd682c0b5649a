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
        let call = |name: &str| self.call_to_sql(name, columns);

        match &self.kind {
            ExprKind::Literal(value) => literal_to_sql(value, &self.ty),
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
            ExprKind::Case(whens, otherwise) => case_to_sql(whens, otherwise.as_deref(), columns),
            ExprKind::Cast(a) => format!("CAST({} AS {})", sql(a), self.ty),
            ExprKind::Item(a, index) | ExprKind::Entry(a, index) => {
                format!("{}[{}]", sql(a), sql(index))
            }
            ExprKind::Field(parent, index) => {
                format!("{}->{}", sql(parent), field_name(&parent.ty, *index))
            }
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
        let items: Vec<String> = list.iter().map(|item| item.to_sql(columns)).collect();
        items.join(", ")
    }

    /// Formats the expression as a call of `name`, with its children as the arguments.
    fn call_to_sql(&self, name: &str, columns: &[String]) -> String {
        let mut arguments = Vec::new();
        self.for_each_child(&mut |child| arguments.push(child.to_sql(columns)));
        format!("{name}({})", arguments.join(", "))
    }
}

fn literal_to_sql(value: &Value, ty: &Type) -> String {
    if value.is_null() {
        return "NULL".to_owned();
    }

    let text = format_value(value, ty);
    if ty.is_number() || *ty == Type::Boolean {
        text
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}

fn case_to_sql(whens: &[(Expr, Expr)], otherwise: Option<&Expr>, columns: &[String]) -> String {
    let mut clauses = Vec::new();
    for (when, then) in whens {
        clauses.push(format!(
            "WHEN {} THEN {}",
            when.to_sql(columns),
            then.to_sql(columns)
        ));
    }
    if let Some(otherwise) = otherwise {
        clauses.push(format!("ELSE {}", otherwise.to_sql(columns)));
    }

    format!("CASE {} END", clauses.join(" "))
}

fn field_name(struct_type: &Type, index: usize) -> &str {
    let Type::Struct(fields) = struct_type else {
        unreachable!("only a struct should have fields");
    };
    let (name, _) = &fields[index];
    name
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
