//! Comma-separated list values.

/// Returns the trimmed, non-empty items of a list.
pub fn words(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|word| !word.is_empty())
}

/// Checks that a list has no empty or duplicate items.
pub(crate) fn each_once(value: &str) -> Result<(), &'static str> {
    if has_gap(value) {
        return Err("a word of the list is empty");
    }
    let all: Vec<&str> = words(value).collect();
    let repeated = all.iter().enumerate().any(|(at, word)| all[..at].contains(word));
    if repeated { Err("the list contains a duplicate entry") } else { Ok(()) }
}

/// Returns whether a list has an empty item. An empty list has none.
pub(crate) fn has_gap(value: &str) -> bool {
    !value.trim().is_empty() && value.split(',').any(|word| word.trim().is_empty())
}
/// Appends the items of `by` to a list, or subtracts them. Existing items are not appended again.
#[must_use]
pub fn changed_list(list: &str, by: &str, appends: bool) -> String {
    let mut changed: Vec<&str> = words(list).collect();
    for word in words(by) {
        changed.retain(|known| appends || *known != word);
        if appends && !changed.contains(&word) {
            changed.push(word);
        }
    }
    changed.join(",")
}
