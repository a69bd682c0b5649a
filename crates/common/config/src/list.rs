//! Comma-separated list values.

/// Returns the trimmed, non-empty items of a list.
pub fn list_items(value: &str) -> impl Iterator<Item = &str> {
    value
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
}

/// Checks that a list has no empty or duplicate items.
pub(crate) fn check_unique_items(value: &str) -> Result<(), &'static str> {
    if has_empty_item(value) {
        return Err("the list contains an empty entry");
    }

    let items: Vec<&str> = list_items(value).collect();
    if has_duplicates(&items) {
        return Err("the list contains a duplicate entry");
    }

    Ok(())
}

pub(crate) fn has_duplicates(items: &[&str]) -> bool {
    items
        .iter()
        .enumerate()
        .any(|(index, item)| items[..index].contains(item))
}

/// Returns whether a list has an empty item. An empty list has none.
pub(crate) fn has_empty_item(value: &str) -> bool {
    !value.trim().is_empty() && value.split(',').any(|word| word.trim().is_empty())
}

/// Adds the items in `by` to a comma-separated list if `appends` is true, and removes them otherwise. These are the
/// APPEND and SUBTRACT operations of IncrementalAlterConfigs. Items already in the list are not added again.
#[must_use]
pub fn append_or_subtract(list: &str, by: &str, appends: bool) -> String {
    let mut changed: Vec<&str> = list_items(list).collect();
    for item in list_items(by) {
        if !appends {
            changed.retain(|existing| *existing != item);
        } else if !changed.contains(&item) {
            changed.push(item);
        }
    }

    changed.join(",")
}
