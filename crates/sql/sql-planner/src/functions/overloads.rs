//! Overload resolution for function calls.
//!
//! An overload is written as `STRING, INT? -> STRING`, and overloads are separated by `;`. `?` marks an optional
//! argument, and a trailing `..` allows any number of the last argument. A single letter is a type variable, bound to
//! the same type wherever it appears; `N` matches only numbers and `D` only decimals. `UNIT` is an unquoted time unit.

use crate::cast::is_implicit_cast;
use crate::types::Type;

enum TypePattern {
    Type(Type),
    TypeVar(u8),
    Array(Box<TypePattern>),
    Map(Box<TypePattern>, Box<TypePattern>),
    Struct(Vec<(String, TypePattern)>),
}

/// Bindings of the type variables `A` to `Z`.
type TypeVarBindings = [Option<Type>; 26];

pub(crate) fn best_overload(forms: &str, arguments: &[Type]) -> Option<Signature> {
    let fits = forms
        .split(';')
        .filter_map(|form| match_overload(form, arguments));
    fits.min_by_key(|(cost, _)| *cost)
        .map(|(_, signature)| signature)
}

/// Matches argument types against one overload. Returns the cost of the implicit casts and the resulting signature.
fn match_overload(form: &str, arguments: &[Type]) -> Option<(u32, Signature)> {
    let (parameters, result) = form.split_once("->")?;
    let parameters = split_top_level(parameters);

    if !accepts_argument_count(&parameters, arguments.len()) {
        return None;
    }

    let mut patterns = Vec::new();
    let mut bindings = TypeVarBindings::default();
    let mut cost = 0;
    for (index, argument) in arguments.iter().enumerate() {
        // The last parameter of a variadic function takes all remaining arguments.
        let parameter = parameters[index.min(parameters.len() - 1)];
        let pattern = parse_type_pattern(parameter.trim_end_matches(['?', '.']));
        cost += unify(&pattern, argument, &mut bindings)?;
        patterns.push(pattern);
    }

    let signature = Signature {
        arguments: patterns
            .iter()
            .map(|pattern| substitute_bindings(pattern, &bindings))
            .collect(),
        result: substitute_bindings(&parse_type_pattern(result.trim()), &bindings),
    };
    Some((cost, signature))
}

/// Returns whether an overload with these `parameters` can take `count` arguments.
fn accepts_argument_count(parameters: &[&str], count: usize) -> bool {
    // An optional parameter ends with `?`, and a variadic one with `..`.
    let required_count = parameters
        .iter()
        .filter(|parameter| !parameter.ends_with(['?', '.']))
        .count();
    let is_variadic = parameters.last().is_some_and(|last| last.ends_with(".."));
    count >= required_count && (is_variadic || count <= parameters.len())
}

/// Splits at commas outside angle brackets.
fn split_top_level(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut depth = 0;
    let mut start = 0;

    for (at, ch) in text.char_indices() {
        match ch {
            '<' => depth += 1,
            '>' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(text[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }

    parts.push(text[start..].trim());
    parts.retain(|part| !part.is_empty());
    parts
}

/// Parses a type in the signature of a built-in function. Any other name is a type variable, named by a capital letter.
fn parse_type_pattern(text: &str) -> TypePattern {
    if let Some(item) = type_parameters(text, "ARRAY") {
        return TypePattern::Array(Box::new(parse_type_pattern(item)));
    }

    if let Some(key_and_value) = type_parameters(text, "MAP") {
        let parts = split_top_level(key_and_value);
        let key = Box::new(parse_type_pattern(parts[0]));
        let value = Box::new(parse_type_pattern(parts[1]));
        return TypePattern::Map(key, value);
    }

    if let Some(definitions) = type_parameters(text, "STRUCT") {
        let mut fields = Vec::new();
        for definition in split_top_level(definitions) {
            if let Some((name, ty)) = definition.split_once(' ') {
                fields.push((name.to_owned(), parse_type_pattern(ty)));
            }
        }
        return TypePattern::Struct(fields);
    }

    TypePattern::Type(match text {
        "BOOLEAN" => Type::Boolean,
        "INT" => Type::Int,
        "BIGINT" => Type::BigInt,
        "DOUBLE" => Type::Double,
        "STRING" => Type::String,
        "BYTES" => Type::Bytes,
        "DATE" => Type::Date,
        "TIME" => Type::Time,
        "TIMESTAMP" => Type::Timestamp,
        "UNIT" => Type::String,
        var_name => return TypePattern::TypeVar(var_name.as_bytes()[0] - b'A'),
    })
}

/// Returns the text between the angle brackets, if `text` has the form `name<..>`.
fn type_parameters<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.strip_prefix(name)?
        .strip_prefix('<')?
        .strip_suffix('>')
}

/// Matches an argument's type against a parameter's type pattern, binding any type variables. Returns the cost of the
/// implicit cast that is needed, or `None` if the type does not match.
fn unify(pattern: &TypePattern, argument: &Type, bindings: &mut TypeVarBindings) -> Option<u32> {
    match (pattern, argument) {
        (_, Type::Null) => Some(0),
        (TypePattern::Type(expected), found) if expected == found => Some(0),
        (TypePattern::Type(expected), found) if is_implicit_cast(found, expected) => {
            Some(match expected {
                Type::BigInt => 1,
                Type::Double if *found == Type::Int => 3,
                _ => 2,
            })
        }
        (TypePattern::Array(element), Type::Array(found)) => unify(element, found, bindings),
        (TypePattern::Map(key, value), Type::Map(key_found, value_found)) => {
            Some(unify(key, key_found, bindings)? + unify(value, value_found, bindings)?)
        }
        (TypePattern::TypeVar(var), found) => bind_type_var(*var, found, bindings),
        _ => None,
    }
}

/// Binds a type variable to `argument`, or widens its binding to include it. Returns the cost, which is higher if an
/// earlier binding has to change.
fn bind_type_var(var: u8, argument: &Type, bindings: &mut TypeVarBindings) -> Option<u32> {
    let satisfies_bound = match b'A' + var {
        b'N' => argument.is_number(),
        b'D' => matches!(argument, Type::Decimal(..)),
        _ => true,
    };
    if !satisfies_bound {
        return None;
    }

    let binding = &mut bindings[usize::from(var)];
    let Some(bound) = binding else {
        *binding = Some(argument.clone());
        return Some(1);
    };

    let common = bound.common_supertype(argument)?;
    let cost = if common == *bound { 1 } else { 2 };
    *bound = common;
    Some(cost)
}

fn substitute_bindings(pattern: &TypePattern, bindings: &TypeVarBindings) -> Type {
    match pattern {
        TypePattern::Type(ty) => ty.clone(),
        TypePattern::TypeVar(var) => bindings[usize::from(*var)].clone().unwrap_or(Type::Null),
        TypePattern::Array(ty) => Type::array(substitute_bindings(ty, bindings)),
        TypePattern::Map(key, value) => Type::map(
            substitute_bindings(key, bindings),
            substitute_bindings(value, bindings),
        ),
        TypePattern::Struct(fields) => Type::Struct(
            fields
                .iter()
                .map(|(name, ty)| (name.clone(), substitute_bindings(ty, bindings)))
                .collect(),
        ),
    }
}

/// The argument and result types of a call.
pub(crate) struct Signature {
    pub(crate) arguments: Vec<Type>,
    pub(crate) result: Type,
}

#[cfg(test)]
mod tests {
    use super::best_overload;
    use crate::types::Type;

    #[test]
    fn overload_with_cheapest_implicit_cast_is_chosen() {
        let result = |forms: &str, arguments: &[Type]| {
            best_overload(forms, arguments).map(|signature| signature.result)
        };
        assert_eq!(
            result("DOUBLE -> DOUBLE; BIGINT -> BIGINT", &[Type::Int]),
            Some(Type::BigInt)
        );
        assert_eq!(
            result("STRING, INT? -> STRING", &[Type::String]),
            Some(Type::String)
        );
        assert_eq!(result("STRING, INT? -> STRING", &[Type::Int]), None);
        assert_eq!(
            result("T, T.. -> T", &[Type::Int, Type::BigInt, Type::Int]),
            Some(Type::BigInt)
        );
        let map = Type::map(Type::String, Type::Int);
        assert_eq!(
            result("MAP<K, V> -> ARRAY<V>", &[map]),
            Some(Type::array(Type::Int))
        );
    }
}
