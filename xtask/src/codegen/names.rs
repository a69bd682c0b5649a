//! Converts Kafka's names to Rust identifiers.

/// Converts a name to snake case: `ProducerIdLen` becomes `producer_id_len`. Runs of capitals stay together (`IsKRaft`
/// becomes `is_k_raft`).
pub(super) fn to_snake_case(name: &str) -> String {
    let chars: Vec<char> = name.chars().collect();
    let mut out = String::new();
    for (i, c) in chars.iter().enumerate() {
        if c.is_ascii_uppercase() && i > 0 {
            let after_lower = !chars[i - 1].is_ascii_uppercase();
            let before_lower = chars.get(i + 1).is_some_and(char::is_ascii_lowercase);
            if after_lower || before_lower {
                out.push('_');
            }
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}

/// Returns a field's Rust name. A keyword gets a trailing underscore.
pub(super) fn field_identifier(name: &str) -> String {
    let snake = to_snake_case(name);
    match snake.as_str() {
        "type" | "match" | "final" | "where" | "use" | "ref" | "in" | "loop" | "move" => {
            format!("{snake}_")
        }
        _ => snake,
    }
}
