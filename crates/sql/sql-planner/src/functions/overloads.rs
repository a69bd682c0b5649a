//! Overload resolution for function calls.
//!
//! An overload is written as `STRING, INT? -> STRING`, and overloads are separated by `;`. `?` marks an optional
//! argument, and a trailing `..` allows any number of the last argument. A single letter is a type variable, bound to
//! the same type wherever it appears; `N` matches only numbers and `D` only decimals. `UNIT` is an unquoted time unit.

use super::Signature;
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

fn match_overload(form: &str, arguments: &[Type]) -> Option<(u32, Signature)> {
    let (takes, returns) = form.split_once("->")?;
    let takes: Vec<&str> = split_top_level(takes);
    let needed = takes
        .iter()
        .filter(|take| !take.ends_with(['?', '.']))
        .count();
    let is_open = takes.last().is_some_and(|last| last.ends_with(".."));
    if arguments.len() < needed || arguments.len() > takes.len() && !is_open {
        return None;
    }
    let pattern =
        |at: usize| parse_type_pattern(takes[at.min(takes.len() - 1)].trim_end_matches(['?', '.']));
    let (mut bindings, mut cost) = (TypeVarBindings::default(), 0);
    for (at, argument) in arguments.iter().enumerate() {
        cost += unify(&pattern(at), argument, &mut bindings)?;
    }
    let types = (0..arguments.len())
        .map(|at| substitute_bindings(&pattern(at), &bindings))
        .collect();
    Some((
        cost,
        Signature {
            arguments: types,
            result: substitute_bindings(&parse_type_pattern(returns.trim()), &bindings),
        },
    ))
}

/// Splits at commas outside angle brackets.
fn split_top_level(text: &str) -> Vec<&str> {
    let (mut parts, mut depth, mut start) = (Vec::new(), 0, 0);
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

fn parse_type_pattern(text: &str) -> TypePattern {
    if let Some(inner) = text
        .strip_prefix("ARRAY<")
        .and_then(|text| text.strip_suffix('>'))
    {
        return TypePattern::Array(Box::new(parse_type_pattern(inner)));
    }
    if let Some(inner) = text
        .strip_prefix("MAP<")
        .and_then(|text| text.strip_suffix('>'))
    {
        let parts = split_top_level(inner);
        return TypePattern::Map(
            Box::new(parse_type_pattern(parts[0])),
            Box::new(parse_type_pattern(parts[1])),
        );
    }
    if let Some(inner) = text
        .strip_prefix("STRUCT<")
        .and_then(|text| text.strip_suffix('>'))
    {
        let field = |field: &str| {
            field
                .split_once(' ')
                .map(|(name, ty)| (name.to_owned(), parse_type_pattern(ty)))
        };
        return TypePattern::Struct(
            split_top_level(inner)
                .into_iter()
                .filter_map(field)
                .collect(),
        );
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
        (TypePattern::TypeVar(var), found) => {
            let violates_bound = match b'A' + var {
                b'N' => !found.is_number(),
                b'D' => !matches!(found, Type::Decimal(..)),
                _ => false,
            };
            if violates_bound {
                return None;
            }
            let known = &mut bindings[usize::from(*var)];
            let common = known
                .as_ref()
                .map_or(Some(found.clone()), |known| known.common_supertype(found))?;
            let cost = if known.as_ref().is_some_and(|known| *known != common) {
                2
            } else {
                1
            };
            *known = Some(common);
            Some(cost)
        }
        _ => None,
    }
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
