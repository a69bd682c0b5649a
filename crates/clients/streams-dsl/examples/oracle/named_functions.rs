//! The mappers, predicates and other functions that a JSON test case can refer to by name.

use serde_json::Value as Json;

/// A nullable key or value in a test case.
pub type NullableString = Option<String>;

/// Returns the value, or the text `null`.
pub fn str_or_null_text(value: Option<&String>) -> &str {
    value.map_or("null", String::as_str)
}

/// Combines the two sides of a join.
pub fn join_values(a: Option<&String>, b: Option<&String>) -> NullableString {
    Some(format!("{}&{}", str_or_null_text(a), str_or_null_text(b)))
}

/// Appends a value to the aggregate.
pub fn append_to_aggregate(_: &String, value: &NullableString, so_far: String) -> String {
    format!("{so_far}+{}", str_or_null_text(value.as_ref()))
}

/// Parses a number, defaulting to 0.
pub fn parse_number(text: &str) -> i64 {
    text.parse().unwrap_or_default()
}

/// Splits a value into words.
pub fn split_words(value: Option<&str>) -> Vec<NullableString> {
    let Some(value) = value else {
        return Vec::new();
    };
    let mut words: Vec<&str> = value.split(' ').collect();
    while words.len() > 1 && words.last() == Some(&"") {
        words.pop();
    }
    words
        .into_iter()
        .map(|word| Some(word.to_owned()))
        .collect()
}

/// Returns the filter predicate that a test case selects with `name`. The supported names are `null`, `not_null`,
/// `has:TEXT` (the value contains the text), `key:TEXT` (the key equals the text) and `over:NUMBER` (the value is
/// greater than the number).
pub fn predicate_by_name(
    name: &str,
) -> impl Fn(Option<&String>, Option<&String>) -> bool + Send + Sync + 'static {
    let (name, argument) = name.split_once(':').unwrap_or((name, ""));
    let (name, argument) = (name.to_owned(), argument.to_owned());
    move |key, value| match &name[..] {
        "null" => value.is_none(),
        "has" => value.is_some_and(|value| value.contains(&argument)),
        "key" => key == Some(&argument),
        "over" => value.is_some_and(|value| parse_number(value) > parse_number(&argument)),
        _ => value.is_some(),
    }
}

/// Returns the named mapping function. For example, `part:0` selects the part before the first comma.
pub fn mapper_by_name(
    name: &str,
) -> impl Fn(Option<&String>, Option<&String>) -> NullableString + Send + Sync + 'static {
    let (name, argument) = name.split_once(':').unwrap_or((name, ""));
    let (name, argument) = (name.to_owned(), argument.to_owned());
    move |key, value| match &name[..] {
        "key" => key.cloned(),
        "const" => Some(argument.clone()),
        "null" => None,
        "value" => value.cloned(),
        "upper" => value.map(|value| value.to_uppercase()),
        "append" => value.map(|value| format!("{value}{argument}")),
        "with_key" => value.map(|value| format!("{}={value}", str_or_null_text(key))),
        "null_if" => value.filter(|value| !value.contains(&argument)).cloned(),
        _ => {
            let part = value?.split(',').nth(argument.parse().ok()?)?;
            (!part.is_empty()).then(|| part.to_owned())
        }
    }
}

/// Returns the reducer function named in a topology step of the test case.
pub fn reducer_for_step(
    step: &Json,
) -> impl Fn(&String, &NullableString) -> NullableString + Send + Sync + 'static {
    let name = step["fn"].as_str().unwrap_or("concat").to_owned();
    move |a, b| match &name[..] {
        "sum" => Some((parse_number(a) + parse_number(b.as_deref()?)).to_string()),
        "max" => Some(a.max(b.as_ref()?).clone()),
        "last" => b.clone(),
        _ => Some(format!("{a}+{}", str_or_null_text(b.as_ref()))),
    }
}
