//! Overload resolution for function calls.
//!
//! An overload is written as `STRING, INT? -> STRING`, and overloads are separated by `;`. `?` marks an optional
//! argument, and a trailing `..` allows any number of the last argument. A single letter is a type variable, bound to
//! the same type wherever it appears; `N` matches only numbers and `D` only decimals. `UNIT` is an unquoted time unit.

use super::Signature;
use crate::cast::is_implicit;
use crate::types::Type;

enum Pattern {
    Type(Type),
    Any(u8),
    Array(Box<Pattern>),
    Map(Box<Pattern>, Box<Pattern>),
    Struct(Vec<(String, Pattern)>),
}

/// Bindings of the type variables `A` to `Z`.
type TypeVarBindings = [Option<Type>; 26];

pub(crate) fn best(forms: &str, arguments: &[Type]) -> Option<Signature> {
    let fits = forms.split(';').filter_map(|form| fit(form, arguments));
    fits.min_by_key(|(cost, _)| *cost).map(|(_, signature)| signature)
}

fn fit(form: &str, arguments: &[Type]) -> Option<(u32, Signature)> {
    let (takes, gives) = form.split_once("->")?;
    let takes: Vec<&str> = split(takes);
    let needed = takes.iter().filter(|take| !take.ends_with(['?', '.'])).count();
    let is_open = takes.last().is_some_and(|last| last.ends_with(".."));
    if arguments.len() < needed || arguments.len() > takes.len() && !is_open {
        return None;
    }
    let pattern = |at: usize| read(takes[at.min(takes.len() - 1)].trim_end_matches(['?', '.']));
    let (mut letters, mut cost) = (TypeVarBindings::default(), 0);
    for (at, argument) in arguments.iter().enumerate() {
        cost += unify(&pattern(at), argument, &mut letters)?;
    }
    let types = (0..arguments.len()).map(|at| filled(&pattern(at), &letters)).collect();
    Some((cost, Signature { arguments: types, result: filled(&read(gives.trim()), &letters) }))
}

/// Splits at commas outside angle brackets.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut depth, mut start) = (Vec::new(), 0, 0);
    for (at, letter) in text.char_indices() {
        match letter {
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

fn read(text: &str) -> Pattern {
    if let Some(inner) = text.strip_prefix("ARRAY<").and_then(|text| text.strip_suffix('>')) {
        return Pattern::Array(Box::new(read(inner)));
    }
    if let Some(inner) = text.strip_prefix("MAP<").and_then(|text| text.strip_suffix('>')) {
        let parts = split(inner);
        return Pattern::Map(Box::new(read(parts[0])), Box::new(read(parts[1])));
    }
    if let Some(inner) = text.strip_prefix("STRUCT<").and_then(|text| text.strip_suffix('>')) {
        let field = |field: &str| field.split_once(' ').map(|(name, of)| (name.to_owned(), read(of)));
        return Pattern::Struct(split(inner).into_iter().filter_map(field).collect());
    }
    Pattern::Type(match text {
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
        letter => return Pattern::Any(letter.as_bytes()[0] - b'A'),
    })
}

/// Returns the cost of converting an argument to a pattern, or `None` if it does not match.
fn unify(pattern: &Pattern, argument: &Type, letters: &mut TypeVarBindings) -> Option<u32> {
    match (pattern, argument) {
        (_, Type::Null) => Some(0),
        (Pattern::Type(wanted), found) if wanted == found => Some(0),
        (Pattern::Type(wanted), found) if is_implicit(found, wanted) => Some(match wanted {
            Type::BigInt => 1,
            Type::Double if *found == Type::Int => 3,
            _ => 2,
        }),
        (Pattern::Array(of), Type::Array(found)) => unify(of, found, letters),
        (Pattern::Map(key, value), Type::Map(key_found, value_found)) => {
            Some(unify(key, key_found, letters)? + unify(value, value_found, letters)?)
        }
        (Pattern::Any(letter), found) => {
            let is_wrong = match b'A' + letter {
                b'N' => !found.is_number(),
                b'D' => !matches!(found, Type::Decimal(..)),
                _ => false,
            };
            if is_wrong {
                return None;
            }
            let known = &mut letters[usize::from(*letter)];
            let common = known.as_ref().map_or(Some(found.clone()), |known| known.common(found))?;
            let cost = if known.as_ref().is_some_and(|known| *known != common) { 2 } else { 1 };
            *known = Some(common);
            Some(cost)
        }
        _ => None,
    }
}

fn filled(pattern: &Pattern, letters: &TypeVarBindings) -> Type {
    match pattern {
        Pattern::Type(of) => of.clone(),
        Pattern::Any(letter) => letters[usize::from(*letter)].clone().unwrap_or(Type::Null),
        Pattern::Array(of) => Type::array(filled(of, letters)),
        Pattern::Map(key, value) => Type::map(filled(key, letters), filled(value, letters)),
        Pattern::Struct(fields) => {
            Type::Struct(fields.iter().map(|(name, of)| (name.clone(), filled(of, letters))).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::best;
    use crate::types::Type;

    #[test]
    fn closest_overload_is_chosen() {
        let result = |forms: &str, arguments: &[Type]| best(forms, arguments).map(|signature| signature.result);
        assert_eq!(result("DOUBLE -> DOUBLE; BIGINT -> BIGINT", &[Type::Int]), Some(Type::BigInt));
        assert_eq!(result("STRING, INT? -> STRING", &[Type::String]), Some(Type::String));
        assert_eq!(result("STRING, INT? -> STRING", &[Type::Int]), None);
        assert_eq!(result("T, T.. -> T", &[Type::Int, Type::BigInt, Type::Int]), Some(Type::BigInt));
        let map = Type::map(Type::String, Type::Int);
        assert_eq!(result("MAP<K, V> -> ARRAY<V>", &[map]), Some(Type::array(Type::Int)));
    }
}
