//! Compiles syntax tree expressions to executable ones: resolves columns and checks types.

use crate::ast::{Binary, Expression, Kind as Written};
use crate::cast::{cast, is_castable, is_implicit, read};
use crate::decimal::{DIGITS_MAX, Decimal};
use crate::error::{Result, refuse};
use crate::expr::{Arithmetic, Clock, Comparison, Expr, Kind};
use crate::functions;
use crate::limits::{EXPRESSION_SIZE_MAX, check_type};
use crate::names::TypeName;
use crate::types::{Type, decimal};
use crate::value::Value;
use std::collections::BTreeMap;

/// Maximum number of distinct types in an `IN` list. Each adds a level of nesting.
const IN_TYPES_MAX: usize = 50;

/// The role of a column in its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Key,
    Value,
    Header,
    /// A pseudocolumn provided by the engine, which `*` excludes.
    Pseudo,
    /// A pseudocolumn that holds a time, and can be compared with a string.
    Time,
}

/// A column that expressions can refer to.
#[derive(Clone, Debug)]
pub(crate) struct Column {
    /// The alias of the column's source.
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) of: Type,
    pub(crate) part: Part,
}

/// User-defined types, by name.
pub(crate) type UserDefinedTypes = BTreeMap<String, Type>;

/// A hook for calls with context-dependent meaning: aggregates and table functions.
pub(crate) trait CallResolver {
    /// Compiles an expression, or returns `None` to leave it to the compiler.
    fn take(&mut self, compiler: &mut Compiler<'_>, written: &Expression) -> Result<Option<Expr>>;
}

/// The context in which expressions are compiled.
pub(crate) struct Compiler<'a> {
    pub(crate) columns: &'a [Column],
    pub(crate) types: &'a UserDefinedTypes,
    pub(crate) calls: Option<&'a mut dyn CallResolver>,
    pub(crate) clock: Clock,
    /// Whether table functions are allowed here.
    pub(crate) makes_rows: bool,
    locals: Vec<(String, Type)>,
    /// The number of operators compiled so far.
    size: usize,
}

impl<'a> Compiler<'a> {
    pub(crate) fn new(columns: &'a [Column], types: &'a UserDefinedTypes, clock: Clock) -> Compiler<'a> {
        Compiler { columns, types, calls: None, clock, makes_rows: false, locals: Vec::new(), size: 0 }
    }

    /// Compiles a boolean condition.
    pub(crate) fn condition(&mut self, written: &Expression) -> Result<Expr> {
        let test = self.compile(written)?;
        if test.of != Type::Boolean {
            return refuse(written.at, format!("a condition must be BOOLEAN, not {}", test.of));
        }
        Ok(test)
    }

    /// Compiles an expression of type `to`. A string literal is parsed as that type.
    pub(crate) fn of_type(&mut self, written: &Expression, to: &Type) -> Result<Expr> {
        if let Written::Text(text) = &written.kind
            && *to != Type::String
        {
            return self.literal(written.at, text, to);
        }
        let found = self.compile(written)?;
        self.widened(written.at, found, to)
    }

    fn literal(&self, at: usize, text: &str, to: &Type) -> Result<Expr> {
        match read(text, to) {
            Some(value) => Ok(Expr::literal(value, to.clone())),
            None => refuse(at, format!("'{text}' is no {to}")),
        }
    }

    fn widened(&self, at: usize, found: Expr, to: &Type) -> Result<Expr> {
        match () {
            () if found.of == *to => Ok(found),
            () if is_implicit(&found.of, to) => Ok(Expr { kind: Kind::Cast(Box::new(found)), of: to.clone() }),
            () if is_castable(&found.of, to) => {
                refuse(at, format!("this is {} and has to be {to}; write CAST(.. AS {to})", found.of))
            }
            () => refuse(at, format!("this is {} and has to be {to}", found.of)),
        }
    }

    pub(crate) fn compile(&mut self, written: &Expression) -> Result<Expr> {
        self.grow(written.at, 1)?;
        // Chains of operators recurse deepest, so they avoid the large stack frame of `compile_other`.
        let compiled = match (self.compile_special_call(written)?, &written.kind) {
            (Some(call), _) => Ok(call),
            (None, Written::Binary(operator, a, b)) => self.binary(written.at, *operator, a, b),
            (None, _) => self.compile_other(written),
        }?;
        if compiled.as_column().is_none() {
            check_type(written.at, &compiled.of)?;
        }
        Ok(compiled)
    }

    /// Counts operators. `BETWEEN`, `IN` and `CASE` repeat their operand, so the text does not bound their number.
    fn grow(&mut self, at: usize, operators: usize) -> Result<()> {
        self.size += operators;
        if self.size > EXPRESSION_SIZE_MAX {
            return refuse(at, format!("this expression is too large; the limit is {EXPRESSION_SIZE_MAX} operators"));
        }
        Ok(())
    }

    /// Returns `None` unless [`CallResolver`] handles the expression.
    fn compile_special_call(&mut self, written: &Expression) -> Result<Option<Expr>> {
        let Some(calls) = self.calls.take() else { return Ok(None) };
        let taken = calls.take(self, written);
        self.calls = Some(calls);
        taken
    }

    fn compile_other(&mut self, written: &Expression) -> Result<Expr> {
        if let Some(literal) = literal(written) {
            return Ok(literal);
        }
        let at = written.at;
        let (kind, of) = match &written.kind {
            Written::Column { table, name } => return self.column(at, table.as_deref(), name),
            Written::Call { name, arguments, star } => return self.call(at, name, arguments, *star),
            Written::Lambda { .. } => {
                return refuse(
                    at,
                    "a lambda is allowed only in TRANSFORM, FILTER and REDUCE: TRANSFORM(numbers, x => x + 1)",
                );
            }
            Written::Negate(a) => {
                let a = self.compile(a)?;
                if !a.of.is_number() {
                    return refuse(at, format!("unary minus requires a number, not {}", a.of));
                }
                let of = a.of.clone();
                (Kind::Negate(Box::new(a)), of)
            }
            Written::Not(a) => (Kind::Not(Box::new(self.condition(a)?)), Type::Boolean),
            Written::Between { value, low, high } => {
                let low = self.compare(at, Comparison::GreaterOrEqual, value, low)?;
                let high = self.compare(at, Comparison::LessOrEqual, value, high)?;
                (Kind::And(Box::new(low), Box::new(high)), Type::Boolean)
            }
            Written::In { value, list } => self.is_in(value, list)?,
            Written::Like { value, pattern, escape } => {
                let (value, pattern) = (self.of_type(value, &Type::String)?, self.of_type(pattern, &Type::String)?);
                (Kind::Like(Box::new(value), Box::new(pattern), *escape), Type::Boolean)
            }
            Written::IsNull(a) => (Kind::IsNull(Box::new(self.compile(a)?)), Type::Boolean),
            Written::Case { operand, whens, otherwise } => self.case(at, operand, whens, otherwise)?,
            Written::Cast(a, to) => return self.cast(at, a, to),
            Written::Index(a, index) => self.index(at, a, index)?,
            Written::Field(a, name) => self.field(at, a, name)?,
            Written::Known(values, of) => return known(at, values, of),
            Written::Query(_) => {
                let fix = "move it to WHERE, or select it as a column in FROM (SELECT ..)";
                return refuse(at, format!("a query that keeps running cannot have a subquery here; {fix}"));
            }
            _ => return self.collection(written),
        };
        Ok(Expr { kind, of })
    }

    fn column(&self, at: usize, table: Option<&str>, name: &str) -> Result<Expr> {
        if table.is_none()
            && let Some(local) = self.locals.iter().rposition(|(known, _)| known == name)
        {
            return Ok(Expr { kind: Kind::Local(local), of: self.locals[local].1.clone() });
        }
        let found = self.find(at, table, name)?;
        Ok(Expr::column(found, self.columns[found].of.clone()))
    }

    /// Resolves a column name to its index.
    pub(crate) fn find(&self, at: usize, table: Option<&str>, name: &str) -> Result<usize> {
        let is_it = |column: &&Column| column.name == name && table.is_none_or(|table| column.table == table);
        let mut found = self.columns.iter().enumerate().filter(|(_, column)| is_it(column));
        match (found.next(), found.next()) {
            (Some((place, _)), None) => Ok(place),
            (Some((_, one)), Some((_, other))) => {
                let (one, other) = (&one.table, &other.table);
                refuse(
                    at,
                    format!(
                        "column {name} is ambiguous between {one} and {other}; write {one}.{name} or {other}.{name}"
                    ),
                )
            }
            (None, _) => {
                if let Some(table) = table
                    && !self.columns.iter().any(|column| column.table == table)
                {
                    return refuse(at, format!("there is no source {table} in this query"));
                }
                let visible =
                    self.columns.iter().filter(|column| matches!(column.part, Part::Key | Part::Value | Part::Header));
                let here = visible.filter(|column| table.is_none_or(|table| column.table == table));
                let known: Vec<&str> = here.map(|column| column.name.as_str()).collect();
                refuse(at, format!("there is no column {name}{}", hint(name, &known)))
            }
        }
    }

    fn binary(&mut self, at: usize, operator: Binary, a: &Expression, b: &Expression) -> Result<Expr> {
        let comparison = match operator {
            Binary::Equal => Comparison::Equal,
            Binary::NotEqual => Comparison::NotEqual,
            Binary::Less => Comparison::Less,
            Binary::LessOrEqual => Comparison::LessOrEqual,
            Binary::Greater => Comparison::Greater,
            Binary::GreaterOrEqual => Comparison::GreaterOrEqual,
            Binary::And | Binary::Or => {
                let (a, b) = (Box::new(self.condition(a)?), Box::new(self.condition(b)?));
                let kind = if operator == Binary::And { Kind::And(a, b) } else { Kind::Or(a, b) };
                return Ok(Expr { kind, of: Type::Boolean });
            }
            Binary::Distinct | Binary::NotDistinct => {
                let (a, b) = self.pair(at, a, b)?;
                let test = Expr { kind: Kind::Distinct(Box::new(a), Box::new(b)), of: Type::Boolean };
                let is_not = operator == Binary::NotDistinct;
                return Ok(if is_not { Expr { kind: Kind::Not(Box::new(test)), of: Type::Boolean } } else { test });
            }
            Binary::Concat | Binary::Add | Binary::Subtract | Binary::Multiply | Binary::Divide | Binary::Remainder => {
                return self.calculate(at, operator, a, b);
            }
        };
        self.compare(at, comparison, a, b)
    }

    fn compare(&mut self, at: usize, comparison: Comparison, a: &Expression, b: &Expression) -> Result<Expr> {
        if matches!(a.kind, Written::Null) || matches!(b.kind, Written::Null) {
            return refuse(at, "cannot compare with NULL; write IS NULL or IS NOT NULL");
        }
        let (a, b) = self.pair(at, a, b)?;
        let has_order = !matches!(a.of, Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Boolean);
        if !has_order && !matches!(comparison, Comparison::Equal | Comparison::NotEqual) {
            return refuse(at, format!("{} values cannot be ordered; compare them only with = or <>", a.of));
        }
        Ok(Expr { kind: Kind::Compare(comparison, Box::new(a), Box::new(b)), of: Type::Boolean })
    }

    /// Compiles two comparison operands and coerces them to a common type.
    fn pair(&mut self, at: usize, a: &Expression, b: &Expression) -> Result<(Expr, Expr)> {
        let (left, right) = match (&a.kind, &b.kind) {
            (Written::Text(_), Written::Text(_)) => (self.compile(a)?, self.compile(b)?),
            (_, Written::Text(text)) => {
                let left = self.compile(a)?;
                let right = self.beside(b.at, &left, text)?;
                (left, right)
            }
            (Written::Text(text), _) => {
                let right = self.compile(b)?;
                (self.beside(a.at, &right, text)?, right)
            }
            _ => (self.compile(a)?, self.compile(b)?),
        };
        match in_one_type(left, right) {
            Ok(pair) => Ok(pair),
            Err((left, right)) => refuse(at, format!("{left} and {right} cannot be compared; CAST one of them")),
        }
    }

    /// Compiles a string literal that is compared with `value`.
    fn beside(&self, at: usize, value: &Expr, text: &str) -> Result<Expr> {
        if let Kind::Column(column) = value.kind
            && self.columns.get(column).is_some_and(|column| column.part == Part::Time)
            && let Some(millis) = crate::time::read_timestamp(text)
        {
            return Ok(Expr::literal(millis.into(), Type::BigInt));
        }
        match &value.of {
            Type::Int | Type::BigInt | Type::Decimal(..) => match number_in(text) {
                Some(number) => Ok(number),
                None => refuse(at, format!("'{text}' is no {}", value.of)),
            },
            of => self.literal(at, text, of),
        }
    }

    fn calculate(&mut self, at: usize, operator: Binary, a: &Expression, b: &Expression) -> Result<Expr> {
        let (a, b) = (self.compile(a)?, self.compile(b)?);
        let is_joined = matches!(operator, Binary::Add | Binary::Concat);
        if is_joined && a.of == b.of && matches!(a.of, Type::String | Type::Bytes) {
            let of = a.of.clone();
            return Ok(Expr { kind: Kind::Concat(Box::new(a), Box::new(b)), of });
        }
        let operator = match operator {
            Binary::Add => Arithmetic::Add,
            Binary::Subtract => Arithmetic::Subtract,
            Binary::Multiply => Arithmetic::Multiply,
            Binary::Divide => Arithmetic::Divide,
            Binary::Remainder => Arithmetic::Remainder,
            _ => {
                return refuse(at, format!("|| concatenates strings, not {} and {}; CAST them AS STRING", a.of, b.of));
            }
        };
        let Some(of) = result_of(operator, &a.of, &b.of) else {
            return refuse(at, format!("{} and {} cannot be calculated with each other; CAST one of them", a.of, b.of));
        };
        let to = |value: Expr| match &of {
            of if value.of == *of || matches!(of, Type::Decimal(..)) => Box::new(value),
            of => Box::new(Expr { kind: Kind::Cast(Box::new(value)), of: of.clone() }),
        };
        Ok(Expr { kind: Kind::Arithmetic(operator, to(a), to(b)), of })
    }

    fn is_in(&mut self, value: &Expression, list: &[Expression]) -> Result<(Kind, Type)> {
        let found = self.compile(value)?;
        if let [Expression { kind: Written::Known(values, of), at }] = list {
            return among(*at, found, values, of);
        }
        // The items, grouped by the type in which they are compared.
        let mut groups = vec![(found.of.clone(), Vec::new())];
        for item in list.iter().filter(|item| !matches!(item.kind, Written::Null)) {
            let other = match &item.kind {
                Written::Text(text) => self.beside(item.at, &found, text)?,
                _ => self.like(item, &found.of)?,
            };
            // Values that are compared with a string are cast to strings.
            let other = match found.of == Type::String && other.of != Type::String {
                true => Expr { kind: Kind::Cast(Box::new(other)), of: Type::String },
                false => other,
            };
            let Some(common) = compared_as(&found.of, &other.of) else {
                return refuse(item.at, format!("this is {} and has to be {}", other.of, found.of));
            };
            let other = cast_to(other, &common);
            match groups.iter().position(|(of, _)| *of == common) {
                Some(known) => groups[known].1.push(other),
                None if groups.len() < IN_TYPES_MAX => groups.push((common, vec![other])),
                None => {
                    return refuse(item.at, format!("this list has more than {IN_TYPES_MAX} types; CAST its items"));
                }
            }
        }
        self.grow(value.at, found.size() * (groups.len() - 1))?;
        let boolean = |kind| Expr { kind, of: Type::Boolean };
        let tests =
            groups.into_iter().map(|(of, items)| boolean(Kind::In(Box::new(cast_to(found.clone(), &of)), items)));
        let test =
            tests.reduce(|a, b| boolean(Kind::Or(Box::new(a), Box::new(b)))).expect("there is at least one group");
        Ok((test.kind, Type::Boolean))
    }

    fn case(
        &mut self,
        at: usize,
        operand: &Option<Box<Expression>>,
        whens: &[(Expression, Expression)],
        otherwise: &Option<Box<Expression>>,
    ) -> Result<(Kind, Type)> {
        let mut tests = Vec::new();
        for (when, _) in whens {
            tests.push(match operand {
                Some(operand) => self.compare(when.at, Comparison::Equal, operand, when)?,
                None => self.condition(when)?,
            });
        }
        let results: Vec<Expression> = whens
            .iter()
            .map(|(_, then)| then.clone())
            .chain(otherwise.iter().map(|otherwise| (**otherwise).clone()))
            .collect();
        let (mut results, of) = self.alike(&results)?;
        if of == Type::Null {
            return refuse(at, "all results are NULL, so this has no type; CAST one of them");
        }
        let otherwise = if otherwise.is_some() { results.pop().map(Box::new) } else { None };
        Ok((Kind::Case(tests.into_iter().zip(results).collect(), otherwise), of))
    }

    fn cast(&mut self, at: usize, value: &Expression, to: &TypeName) -> Result<Expr> {
        let (value, to) = (self.compile(value)?, Type::resolve(to, self.types)?);
        if !is_castable(&value.of, &to) {
            return refuse(at, format!("{} cannot be cast to {to}", value.of));
        }
        Ok(Expr { kind: Kind::Cast(Box::new(value)), of: to })
    }

    fn index(&mut self, at: usize, value: &Expression, index: &Expression) -> Result<(Kind, Type)> {
        let value = self.compile(value)?;
        match value.of.clone() {
            Type::Array(of) => {
                let found = self.compile(index)?;
                if !matches!(found.of, Type::Int | Type::BigInt) {
                    return refuse(
                        index.at,
                        format!("an array index must be an integer, not {}; for example, [1]", found.of),
                    );
                }
                Ok((Kind::Item(Box::new(value), Box::new(found)), (*of).clone()))
            }
            Type::Map(key, of) => {
                let key = self.of_type(index, &key)?;
                Ok((Kind::Entry(Box::new(value), Box::new(key)), (*of).clone()))
            }
            of => refuse(at, format!("[..] requires an ARRAY or a MAP, not {of}")),
        }
    }

    fn call(&mut self, at: usize, name: &str, arguments: &[Expression], star: bool) -> Result<Expr> {
        if let Some(walk) = lambdas::walk_of(name) {
            return self.walk(at, name, walk, arguments);
        }
        if crate::aggregates::find(name).is_some() {
            return refuse(at, format!("aggregate function {name} is allowed only in SELECT or HAVING, with GROUP BY"));
        }
        if let Some(of) = functions::is_now(name, arguments.len()) {
            return Ok(Expr { kind: Kind::Now(self.clock), of });
        }
        if let ("TO_JSON_STRING", [value]) = (name, arguments) {
            return Ok(Expr { kind: Kind::Json(Box::new(self.compile(value)?)), of: Type::String });
        }
        let Some(function) = functions::find(name) else {
            let known: Vec<&str> = functions::ALL.iter().flat_map(|all| all.iter().map(|known| known.name)).collect();
            return refuse(at, format!("there is no function {name}{}", nearest(name, &known)));
        };
        if star {
            return refuse(at, format!("{name} takes values, not *"));
        }
        if function.makes_rows && !std::mem::take(&mut self.makes_rows) {
            return refuse(
                at,
                format!("table function {name} is allowed only in SELECT, and not inside another table function"),
            );
        }
        let (written, mut arguments) = (arguments, Vec::new());
        // String literals take the type of the other arguments.
        if function.forms.starts_with("T, T") {
            arguments = self.alike(written)?.0;
        }
        for (place, argument) in written.iter().enumerate().skip(arguments.len()) {
            // Units of time are written without quotes.
            arguments.push(match &argument.kind {
                Written::Column { table: None, name: unit } if place == 0 && function.forms.starts_with("UNIT") => {
                    if crate::parser::millis_of(unit).is_none() {
                        return refuse(
                            argument.at,
                            format!("{unit} is not a time unit; use one such as DAYS or HOURS"),
                        );
                    }
                    Expr::literal(unit.as_str().into(), Type::String)
                }
                _ => self.compile(argument)?,
            });
        }
        let types: Vec<Type> = arguments.iter().map(|argument| argument.of.clone()).collect();
        let Some(signature) = function.signature(&types) else {
            let types: Vec<String> = types.iter().map(Type::to_string).collect();
            return refuse(at, format!("{name} does not take ({}); write {}", types.join(", "), function.usage()));
        };
        let arguments = arguments.into_iter().zip(signature.arguments).map(|(argument, to)| match argument.of == to {
            true => argument,
            false if to == Type::Null => argument,
            false => Expr { kind: Kind::Cast(Box::new(argument)), of: to },
        });
        let of = functions::result_type(function.name, signature.result, written.len());
        Ok(Expr { kind: Kind::Call(function, arguments.collect()), of })
    }
}

mod collections;
mod lambdas;

/// Returns the result of a scalar subquery as a literal.
fn known(at: usize, values: &[Value], of: &Type) -> Result<Expr> {
    match values {
        [] => Ok(Expr::literal(Value::Null, of.clone())),
        [one] => Ok(Expr::literal(one.clone(), of.clone())),
        several => {
            let count = several.len();
            refuse(at, format!("this query gives {count} rows, and one value has to stand here; write MAX(..), or IN"))
        }
    }
}

/// Compiles a membership test against the results of a subquery.
fn among(at: usize, value: Expr, values: &[Value], of: &Type) -> Result<(Kind, Type)> {
    let Some(common) = value.of.common(of) else {
        return refuse(at, format!("this is {of} and has to be {}; CAST it", value.of));
    };
    let mut all: Vec<Value> = values.iter().filter_map(|value| cast(value, of, &common)).collect();
    all.retain(|value| !value.is_null());
    all.sort_unstable();
    all.dedup();
    Ok((Kind::Among(Box::new(cast_to(value, &common)), all.into()), Type::Boolean))
}

fn literal(written: &Expression) -> Option<Expr> {
    Some(match &written.kind {
        Written::Null => Expr::literal(Value::Null, Type::Null),
        Written::Boolean(value) => Expr::literal((*value).into(), Type::Boolean),
        Written::Int(number) => Expr::literal((*number).into(), Type::Int),
        Written::BigInt(number) => Expr::literal((*number).into(), Type::BigInt),
        Written::Double(number) => Expr::literal((*number).into(), Type::Double),
        Written::Decimal(number) => {
            Expr::literal(Value::decimal(*number), Type::Decimal(number.digits(), number.scale))
        }
        Written::Text(text) => Expr::literal(text.as_str().into(), Type::String),
        _ => return None,
    })
}

/// Wraps an expression in a cast, unless it already has the type.
pub(crate) fn cast_to(value: Expr, to: &Type) -> Expr {
    if value.of == *to { value } else { Expr { kind: Kind::Cast(Box::new(value)), of: to.clone() } }
}

/// Returns the type in which values of two types are compared.
fn compared_as(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (Type::Date, Type::Timestamp) | (Type::Timestamp, Type::Date) => Some(Type::Timestamp),
        (a, b) => a.common(b),
    }
}

/// Casts both expressions to a common type, or returns their types if there is none.
fn in_one_type(a: Expr, b: Expr) -> std::result::Result<(Expr, Expr), (Type, Type)> {
    match compared_as(&a.of, &b.of) {
        Some(common) => Ok((cast_to(a, &common), cast_to(b, &common))),
        None => Err((a.of, b.of)),
    }
}

/// Parses text as a number of the smallest type that holds it.
fn number_in(text: &str) -> Option<Expr> {
    let number = Decimal::parse(text.trim())?;
    Some(match text.trim().parse::<i64>() {
        Ok(whole) => match i32::try_from(whole) {
            Ok(whole) => Expr::literal(whole.into(), Type::Int),
            Err(_) => Expr::literal(whole.into(), Type::BigInt),
        },
        Err(_) => Expr::literal(Value::decimal(number), Type::Decimal(number.digits(), number.scale)),
    })
}

/// Returns the result type of an arithmetic operator.
fn result_of(operator: Arithmetic, a: &Type, b: &Type) -> Option<Type> {
    if !a.is_number() || !b.is_number() {
        return None;
    }
    if !matches!((a, b), (Type::Decimal(..), _) | (_, Type::Decimal(..))) || *a == Type::Double || *b == Type::Double {
        return a.common(b);
    }
    let ((p1, s1), (p2, s2)) = (a.digits()?, b.digits()?);
    let (whole, scale) = ((p1 - s1).max(p2 - s2), s1.max(s2));
    let (precision, scale) = match operator {
        Arithmetic::Add | Arithmetic::Subtract => (whole + scale + 1, scale),
        Arithmetic::Multiply => (p1 + p2 + 1, s1 + s2),
        Arithmetic::Divide => {
            let scale = 6.max(s1 + p2 + 1);
            (p1 - s1 + s2 + scale, scale)
        }
        Arithmetic::Remainder => ((p1 - s1).min(p2 - s2) + scale, scale),
    };
    Some(decimal(precision.min(DIGITS_MAX), scale))
}

/// Returns a hint for an unknown name: the closest match, or else all known names.
fn hint(name: &str, known: &[&str]) -> String {
    match nearest(name, known) {
        near if !near.is_empty() => near,
        _ if known.is_empty() => String::new(),
        _ => format!("; there are {}", known.join(", ")),
    }
}

/// Suggests the known name that was probably meant.
pub(crate) fn nearest(name: &str, known: &[&str]) -> String {
    let upper = name.to_uppercase();
    let near = known.iter().map(|known| (distance(&upper, &known.to_uppercase()), known)).min();
    match near {
        Some((steps, known)) if steps <= 1 + name.len() / 4 => format!("; is {known} meant?"),
        _ => String::new(),
    }
}

/// Returns the edit distance between two strings.
fn distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (at, letter) in a.chars().enumerate() {
        let mut corner = std::mem::replace(&mut row[0], at + 1);
        for (column, other) in b.iter().enumerate() {
            let change = corner + usize::from(letter != *other);
            corner = std::mem::replace(&mut row[column + 1], 0);
            row[column + 1] = change.min(corner + 1).min(row[column] + 1);
        }
    }
    row[b.len()]
}
