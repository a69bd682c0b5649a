//! Rules of single configs that the notation of a row cannot say. Each is Kafka's own validator of that config.

use crate::list::{each_once, words};
use regex::{Regex, RegexBuilder};
use types::ConfigError;

/// The assignors of consumer groups by their names, and by those of Kafka's classes.
const CONSUMER_ASSIGNORS: &[(&str, &str)] = &[
    ("uniform", "org.apache.kafka.coordinator.group.assignor.UniformAssignor"),
    ("range", "org.apache.kafka.coordinator.group.assignor.RangeAssignor"),
];

/// The least memory of a cleaner thread.
const CLEANER_BYTES_MIN: i64 = 1 << 20;

/// Checks a value against the rule that its config has beside its row, if any.
pub(crate) fn check(name: &str, value: &str) -> Result<(), &'static str> {
    match name {
        "follower.replication.throttled.replicas" | "leader.replication.throttled.replicas" => throttled(value),
        "group.consumer.assignors" => consumer_assignors(value),
        "log.cleaner.dedupe.buffer.size" => {
            let is_too_small = value.parse::<i64>().is_ok_and(|bytes| bytes < CLEANER_BYTES_MIN);
            if is_too_small { Err("each cleaner thread needs 1 MiB: it must be at least 1048576") } else { Ok(()) }
        }
        "share.auto.offset.reset" => offset_reset(value),
        "match" => client_patterns(value).map(drop).map_err(|_| {
            "it must be a list of KEY=EXPRESSION, where KEY is client_id, client_instance_id, client_software_name, client_software_version or client_source_address"
        }),
        "streams.rack.aware.assignment.tags" => each_once(value),
        _ => Ok(()),
    }
}

/// The names of the assignors in a value of group.consumer.assignors, where Kafka also takes the classes' names. A word
/// that is neither is left out: the check of the config refuses it.
pub fn consumer_assignor_names(value: &str) -> impl Iterator<Item = &'static str> {
    let named = |word| CONSUMER_ASSIGNORS.iter().find(|(name, class)| [*name, *class].contains(&word));
    words(value).filter_map(named).map(|(name, _)| *name)
}

fn consumer_assignors(value: &str) -> Result<(), &'static str> {
    each_once(value)?;
    let names: Vec<_> = consumer_assignor_names(value).collect();
    if names.is_empty() && words(value).next().is_none() {
        return Err("the list is empty: remove the config, or specify uniform, range or both");
    }
    if names.len() < words(value).count() {
        return Err("this node has the assignors uniform and range and loads no classes: name one of them or both");
    }
    let repeated = names.iter().enumerate().any(|(at, name)| names[..at].contains(name));
    if repeated { Err("an assignor stands in the list by its name and by its class: name it once") } else { Ok(()) }
}

/// Nothing, everything, or PARTITION:BROKER between commas.
fn throttled(value: &str) -> Result<(), &'static str> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_pair = |pair: &str| pair.split_once(':').is_some_and(|(left, right)| is_number(left) && is_number(right));
    let fits = value.is_empty() || value == "*" || value.split(',').map(str::trim).all(is_pair);
    if fits { Ok(()) } else { Err("it must be the literal '*' or a list of PARTITION:BROKER") }
}

fn offset_reset(value: &str) -> Result<(), &'static str> {
    let fits = match value.strip_prefix("by_duration:") {
        Some(duration) => is_duration(duration),
        None => value == "latest" || value == "earliest",
    };
    if fits { Ok(()) } else { Err("it must be latest, earliest or by_duration:DURATION, such as by_duration:PT1H30M") }
}

/// PnDTnHnMn.nS of ISO 8601, not negative, with at least one part.
fn is_duration(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    let Some(rest) = upper.strip_prefix('P') else { return false };
    let (days, time) = rest.split_once('T').map_or((rest, None), |(days, time)| (days, Some(time)));
    let no_time = time.is_none();
    take_parts(days, &['D'])
        && (no_time || time.is_some_and(|time| take_parts(time, &['H', 'M', 'S']) && !time.is_empty()))
        && !(days.is_empty() && no_time)
}

/// The milliseconds of a duration such as PT1H30M; none for a text that is no duration.
#[must_use]
pub fn duration_ms(text: &str) -> Option<i64> {
    const UNITS: [(char, i64); 4] = [('D', 86_400_000), ('H', 3_600_000), ('M', 60_000), ('S', 1_000)];
    let upper = text.to_ascii_uppercase();
    let (mut rest, mut total) = (upper.strip_prefix('P').filter(|_| is_duration(text))?.replace('T', ""), 0_i64);
    for (unit, ms) in UNITS {
        let Some((number, after)) = rest.split_once(unit).map(|(number, after)| (number.to_owned(), after.to_owned()))
        else {
            continue;
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        let thousandths: String = fraction.chars().chain("000".chars()).take(3).collect();
        total = total.saturating_add(whole.parse::<i64>().ok()?.saturating_mul(ms));
        total = total.saturating_add(thousandths.parse::<i64>().ok()? * ms / 1_000);
        rest = after;
    }
    Some(total)
}

/// Numbers that each end with one of `units`, in their order; a fraction only with the last.
fn take_parts(mut text: &str, units: &[char]) -> bool {
    for unit in units {
        if let Some((number, rest)) = text.split_once(*unit) {
            let allowed = |c: char| c.is_ascii_digit() || (*unit == 'S' && c == '.');
            let fits = number.starts_with(|c: char| c.is_ascii_digit()) && number.chars().all(allowed);
            if !fits || number.matches('.').count() > 1 {
                return false;
            }
            text = rest;
        }
    }
    text.is_empty()
}

/// The expressions of a value of `match`, each with what it is about.
///
/// # Errors
/// A sentence about a word that is no `KEY=EXPRESSION`.
pub fn client_patterns(value: &str) -> Result<Vec<(&'static str, Regex)>, ConfigError> {
    let pattern = |word: &str| {
        let known = |key: &str| KEYS.into_iter().find(|known| *known == key.trim());
        let Some((key, expression)) = word.split_once('=').and_then(|(key, rest)| Some((known(key)?, rest))) else {
            return Err(format!(
                "a client match pattern must be KEY=EXPRESSION, where KEY is one of {}",
                KEYS.join(", ")
            ));
        };
        let whole = format!("^(?:{})$", expression.trim());
        let built = RegexBuilder::new(&whole).size_limit(COMPILED_BYTES_MAX).dfa_size_limit(COMPILED_BYTES_MAX).build();
        built.map(|regex| (key, regex)).map_err(|_| format!("what {key} is to match is no regular expression"))
    };
    if words(value).count() > PATTERNS_MAX {
        return Err(format!("a subscription can have at most {PATTERNS_MAX} client match patterns").into());
    }
    Ok(words(value).map(pattern).collect::<Result<_, String>>()?)
}

/// The keys that a subscription may choose clients by. Kafka also knows their ports, which tell nothing of a client.
pub(crate) const KEYS: [&str; 5] =
    ["client_id", "client_instance_id", "client_software_name", "client_software_version", "client_source_address"];

pub(crate) const COMPILED_BYTES_MAX: usize = 1 << 18;

/// Expressions of a subscription, and bytes that each may take compiled and while it runs.
pub(crate) const PATTERNS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::{check, duration_ms, is_duration};

    #[test]
    fn a_duration_has_so_many_milliseconds() {
        assert_eq!(duration_ms("PT1H30M"), Some(5_400_000));
        assert_eq!(duration_ms("P1DT0.25S"), Some(86_400_250));
        assert_eq!(duration_ms("soon"), None);
    }

    #[test]
    fn durations_are_those_of_java() {
        for fits in ["PT1H", "P2D", "P2DT3H4M", "PT0.5S", "pt15m", "P1DT1.5S"] {
            assert!(is_duration(fits), "{fits}");
        }
        for wrong in ["", "P", "PT", "1H", "PT1D", "P1H", "-PT1H", "PT-1H", "PT1M1H", "PTxS", "P1DT", "PT1.2.3S"] {
            assert!(!is_duration(wrong), "{wrong}");
        }
    }

    /// Apache Kafka 4.4.0 refuses less, too. Here -7 was taken.
    #[test]
    fn a_cleaner_has_memory_to_work_with() {
        let name = "log.cleaner.dedupe.buffer.size";
        assert!(check(name, "1048576").is_ok() && check(name, "1048575").is_err() && check(name, "-7").is_err());
    }

    #[test]
    fn throttled_replicas_are_pairs_or_all() {
        let name = "leader.replication.throttled.replicas";
        assert!(["", "*", "0:1", "0:1,1:2"].iter().all(|value| check(name, value).is_ok()));
        assert!(["x", "0", "0:x", "0:1,", "**"].iter().all(|value| check(name, value).is_err()));
    }
}
