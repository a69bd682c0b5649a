//! Suggests a known name in place of a misspelled one.

/// Returns a hint to append to the error for an unknown name. The hint suggests the closest known name, or lists all
/// known names if none is close.
pub(super) fn unknown_name_hint(name: &str, known: &[&str]) -> String {
    let suggestion = suggest_name(name, known);
    if !suggestion.is_empty() || known.is_empty() {
        return suggestion;
    }

    format!("; available: {}", known.join(", "))
}

/// Suggests the known name that was probably meant.
pub(crate) fn suggest_name(name: &str, known: &[&str]) -> String {
    let upper = name.to_uppercase();
    let closest = known
        .iter()
        .map(|candidate| (edit_distance(&upper, &candidate.to_uppercase()), candidate))
        .min();

    let max_distance = 1 + name.len() / 4;
    match closest {
        Some((distance, candidate)) if distance <= max_distance => {
            format!("; is {candidate} meant?")
        }
        _ => String::new(),
    }
}

/// Returns the edit distance between two strings.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();

    // `row[n]` is the distance between the part of `a` that has been read and the first `n` characters of `b`.
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (a_index, a_char) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = a_index + 1;

        for (b_index, b_char) in b.iter().enumerate() {
            let above = row[b_index + 1];
            let left = row[b_index];
            let substitution = if a_char == *b_char {
                diagonal
            } else {
                diagonal + 1
            };
            row[b_index + 1] = substitution.min(above + 1).min(left + 1);
            diagonal = above;
        }
    }

    row[b.len()]
}
