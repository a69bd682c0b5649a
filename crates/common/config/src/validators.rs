//! Validators for constraints that a config definition cannot express. Each mirrors Kafka's validator for that config.

use crate::list::{check_unique_items, has_duplicates, list_items};
use regex::{Regex, RegexBuilder};
use types::ConfigError;

/// The consumer group assignors: short name and Kafka class name.
const CONSUMER_ASSIGNORS: &[(&str, &str)] = &[
    (
        "uniform",
        "org.apache.kafka.coordinator.group.assignor.UniformAssignor",
    ),
    (
        "range",
        "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
    ),
];

/// The minimum memory of a cleaner thread, in bytes.
const CLEANER_BYTES_MIN: i64 = 1 << 20;

/// Validates a value with its config's additional validator, if there is one.
pub(crate) fn run_extra_validator(name: &str, value: &str) -> Result<(), &'static str> {
    match name {
        "follower.replication.throttled.replicas" | "leader.replication.throttled.replicas" => {
            validate_throttled_replicas(value)
        }
        "group.consumer.assignors" => validate_consumer_assignors(value),
        "log.cleaner.dedupe.buffer.size" => validate_dedupe_buffer_size(value),
        "share.auto.offset.reset" => offset_reset(value),
        "match" => validate_client_patterns(value),
        "streams.rack.aware.assignment.tags" => check_unique_items(value),
        _ => Ok(()),
    }
}

fn validate_dedupe_buffer_size(value: &str) -> Result<(), &'static str> {
    match value.parse::<i64>() {
        Ok(bytes) if bytes < CLEANER_BYTES_MIN => {
            Err("the value must be at least 1048576, because each cleaner thread needs 1 MiB")
        }
        _ => Ok(()),
    }
}

fn validate_client_patterns(value: &str) -> Result<(), &'static str> {
    if parse_client_patterns(value).is_err() {
        return Err(
            "the value must be a list of KEY=EXPRESSION, where KEY is client_id, client_instance_id, \
             client_software_name, client_software_version or client_source_address",
        );
    }

    Ok(())
}

/// Returns the assignor names in a `group.consumer.assignors` value, which may also list class names, as in Kafka.
/// Unknown entries are skipped, since validation rejects them.
pub fn consumer_assignor_names(value: &str) -> impl Iterator<Item = &'static str> {
    let named = |word| {
        CONSUMER_ASSIGNORS
            .iter()
            .find(|(name, class)| [*name, *class].contains(&word))
    };
    list_items(value).filter_map(named).map(|(name, _)| *name)
}

fn validate_consumer_assignors(value: &str) -> Result<(), &'static str> {
    check_unique_items(value)?;

    let item_count = list_items(value).count();
    if item_count == 0 {
        return Err("the list is empty: remove the config, or specify uniform, range or both");
    }

    let names: Vec<_> = consumer_assignor_names(value).collect();
    if names.len() < item_count {
        return Err("this node cannot load assignor classes: specify uniform, range or both");
    }
    if has_duplicates(&names) {
        return Err("an assignor is listed by both its name and its class: list it once");
    }

    Ok(())
}

/// Validates a throttled replicas list: empty, `*`, or comma-separated `PARTITION:BROKER` pairs.
fn validate_throttled_replicas(value: &str) -> Result<(), &'static str> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_pair = |pair: &str| {
        pair.split_once(':')
            .is_some_and(|(left, right)| is_number(left) && is_number(right))
    };

    let is_valid = value.is_empty() || value == "*" || value.split(',').map(str::trim).all(is_pair);
    if is_valid {
        Ok(())
    } else {
        Err("the value must be the literal '*' or a list of PARTITION:BROKER")
    }
}

fn offset_reset(value: &str) -> Result<(), &'static str> {
    let is_valid = match value.strip_prefix("by_duration:") {
        Some(duration) => is_duration(duration),
        None => value == "latest" || value == "earliest",
    };

    if is_valid {
        Ok(())
    } else {
        Err(
            "the value must be latest, earliest or by_duration:DURATION, such as by_duration:PT1H30M",
        )
    }
}

/// Returns whether `text` is a non-negative ISO 8601 duration (`PnDTnHnMn.nS`) with at least one component.
fn is_duration(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    let Some(rest) = upper.strip_prefix('P') else {
        return false;
    };

    match rest.split_once('T') {
        Some((days, time)) => {
            !time.is_empty()
                && matches_duration_units(days, &['D'])
                && matches_duration_units(time, &['H', 'M', 'S'])
        }
        None => !rest.is_empty() && matches_duration_units(rest, &['D']),
    }
}

/// Parses a duration such as `PT1H30M` into milliseconds. Returns `None` if it is invalid.
#[must_use]
pub fn duration_ms(text: &str) -> Option<i64> {
    const MILLIS_PER_DURATION_UNIT: [(char, i64); 4] = [
        ('D', 86_400_000),
        ('H', 3_600_000),
        ('M', 60_000),
        ('S', 1_000),
    ];

    if !is_duration(text) {
        return None;
    }

    let components = text.to_ascii_uppercase().replace(['P', 'T'], "");
    let mut rest = components.as_str();
    let mut total_ms = 0_i64;
    for (unit, unit_ms) in MILLIS_PER_DURATION_UNIT {
        let Some((number, after)) = rest.split_once(unit) else {
            continue;
        };
        rest = after;

        total_ms = total_ms.saturating_add(component_ms(number, unit_ms)?);
    }

    Some(total_ms)
}

/// Converts a number of units, such as `1.5`, to milliseconds. Digits after the third decimal place are ignored.
fn component_ms(number: &str, unit_ms: i64) -> Option<i64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let thousandths: String = fraction.chars().chain("000".chars()).take(3).collect();

    let whole_ms = whole.parse::<i64>().ok()?.saturating_mul(unit_ms);
    let fraction_ms = thousandths.parse::<i64>().ok()? * unit_ms / 1_000;
    Some(whole_ms.saturating_add(fraction_ms))
}

/// Returns whether `text` is a sequence of numbers that are each followed by a unit letter, such as `1H30M`. The
/// letters must appear in the same order as in `units`. Only seconds may have a fraction.
fn matches_duration_units(mut text: &str, units: &[char]) -> bool {
    for unit in units {
        let Some((number, rest)) = text.split_once(*unit) else {
            continue;
        };
        text = rest;

        let (whole, fraction) = match number.split_once('.') {
            Some(parts) if *unit == 'S' => parts,
            _ => (number, ""),
        };
        let has_only_digits = whole
            .chars()
            .chain(fraction.chars())
            .all(|c| c.is_ascii_digit());
        if whole.is_empty() || !has_only_digits {
            return false;
        }
    }

    text.is_empty()
}

/// Parses the `match` config of a client metrics subscription into pairs of client attribute and regular expression.
///
/// # Errors
///
/// Fails if an entry is not a valid `KEY=EXPRESSION`, or there are too many entries.
pub fn parse_client_patterns(value: &str) -> Result<Vec<(&'static str, Regex)>, ConfigError> {
    if list_items(value).count() > MAX_CLIENT_MATCH_PATTERNS {
        return Err(format!(
            "a subscription can have at most {MAX_CLIENT_MATCH_PATTERNS} client match patterns"
        )
        .into());
    }

    list_items(value).map(parse_client_pattern).collect()
}

/// Parses one `KEY=EXPRESSION`.
fn parse_client_pattern(entry: &str) -> Result<(&'static str, Regex), ConfigError> {
    let invalid_entry = || {
        let keys = MATCHABLE_CLIENT_ATTRIBUTES.join(", ");
        format!("a client match pattern must be KEY=EXPRESSION, where KEY is one of {keys}")
    };

    let (key, expression) = entry.split_once('=').ok_or_else(invalid_entry)?;
    let key = MATCHABLE_CLIENT_ATTRIBUTES
        .into_iter()
        .find(|attribute| *attribute == key.trim())
        .ok_or_else(invalid_entry)?;

    let regex = compile_full_match(expression.trim())
        .map_err(|_| format!("the pattern for {key} is not a valid regular expression"))?;
    Ok((key, regex))
}

/// Compiles a regular expression that must match a whole string, within [`MAX_REGEX_BYTES`] of memory.
pub(crate) fn compile_full_match(expression: &str) -> Result<Regex, regex::Error> {
    let compile = |text: &str| {
        RegexBuilder::new(text)
            .size_limit(MAX_REGEX_BYTES)
            .dfa_size_limit(MAX_REGEX_BYTES)
            .build()
    };
    // An unbalanced expression such as `a)|(b` would be valid inside the group, and escape the anchors.
    compile(expression)?;
    compile(&format!("^(?:{expression})$"))
}

/// The client attributes that a client metrics subscription can match. Kafka can also match the source port, which is
/// omitted here because it does not identify a client.
pub(crate) const MATCHABLE_CLIENT_ATTRIBUTES: [&str; 5] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
];

pub(crate) const MAX_REGEX_BYTES: usize = 1 << 18;

/// The maximum number of regular expressions in one client metrics subscription.
///
/// The memory that each expression may use is limited separately, by `MAX_REGEX_BYTES`.
pub(crate) const MAX_CLIENT_MATCH_PATTERNS: usize = 16;

#[cfg(test)]
mod tests {
    use super::{duration_ms, is_duration, run_extra_validator};

    #[test]
    fn duration_is_converted_to_milliseconds() {
        assert_eq!(duration_ms("PT1H30M"), Some(5_400_000));
        assert_eq!(duration_ms("P1DT0.25S"), Some(86_400_250));
        assert_eq!(duration_ms("soon"), None);
    }

    #[test]
    fn duration_syntax_matches_java() {
        for fits in ["PT1H", "P2D", "P2DT3H4M", "PT0.5S", "pt15m", "P1DT1.5S"] {
            assert!(is_duration(fits), "{fits}");
        }
        for invalid in [
            "", "P", "PT", "1H", "PT1D", "P1H", "-PT1H", "PT-1H", "PT1M1H", "PTxS", "P1DT",
            "PT1.2.3S",
        ] {
            assert!(!is_duration(invalid), "{invalid}");
        }
    }

    /// Regression test: `log.cleaner.dedupe.buffer.size=-7` used to be accepted. Apache Kafka 4.4.0 also rejects values
    /// below 1 MiB.
    #[test]
    fn cleaner_dedupe_buffer_must_be_at_least_1_mib() {
        let name = "log.cleaner.dedupe.buffer.size";
        assert!(
            run_extra_validator(name, "1048576").is_ok()
                && run_extra_validator(name, "1048575").is_err()
                && run_extra_validator(name, "-7").is_err()
        );
    }

    #[test]
    fn throttled_replicas_accepts_pairs_or_wildcard() {
        let name = "leader.replication.throttled.replicas";
        assert!(
            ["", "*", "0:1", "0:1,1:2"]
                .iter()
                .all(|value| run_extra_validator(name, value).is_ok())
        );
        assert!(
            ["x", "0", "0:x", "0:1,", "**"]
                .iter()
                .all(|value| run_extra_validator(name, value).is_err())
        );
    }
}
