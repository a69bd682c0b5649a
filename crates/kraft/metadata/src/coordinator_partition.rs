//! Maps groups and transactional IDs to the partitions of their coordinators' topics, as Kafka does.

/// Returns the partition that stores the state of `key` in an internal topic with `partition_count` partitions.
///
/// # Panics
///
/// Panics if `partition_count` is zero.
#[must_use]
pub fn coordinator_partition(key: &str, partition_count: i32) -> i32 {
    // `i32::MIN` has no absolute value, and maps to 0.
    let hash = java_hash(key).checked_abs().unwrap_or(0);

    hash % partition_count
}

/// Computes Java's `String.hashCode`.
fn java_hash(text: &str) -> i32 {
    text.encode_utf16().fold(0, |hash: i32, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    })
}

#[cfg(test)]
mod tests {
    use super::java_hash;

    #[test]
    fn java_hash_matches_java_string_hash_code() {
        // Values of java.lang.String.hashCode.
        assert_eq!(java_hash("group"), 98_629_247);
        assert_eq!(java_hash(""), 0);
        assert_eq!(java_hash("polygenelubricants"), i32::MIN);
    }
}
