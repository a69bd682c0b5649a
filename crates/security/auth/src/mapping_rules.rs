//! `ssl.principal.mapping.rules`: maps a certificate's distinguished name to a username (KIP-371).
//!
//! Each rule is either `DEFAULT`, which keeps the name unchanged, or `RULE:PATTERN/REPLACEMENT/[L|U]`. The first rule
//! whose pattern matches the whole name applies.

use regex::Regex;
use std::iter::Peekable;
use std::str::Chars;
use types::ConfigError;

/// A listener's principal mapping rules.
#[derive(Clone, Debug)]
pub struct MappingRules(Vec<Rule>);

#[derive(Clone, Debug)]
enum Rule {
    Unchanged,
    Replace {
        pattern: Regex,
        replacement: String,
        case: CaseConversion,
    },
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CaseConversion {
    Preserve,
    Lower,
    Upper,
}

impl CaseConversion {
    pub(crate) fn apply(self, name: String) -> String {
        match self {
            CaseConversion::Preserve => name,
            CaseConversion::Lower => name.to_lowercase(),
            CaseConversion::Upper => name.to_uppercase(),
        }
    }
}

impl MappingRules {
    /// Parses the config value. An empty value means `DEFAULT`.
    ///
    /// # Errors
    /// Returns the invalid rule and the reason.
    pub fn parse(text: &str) -> Result<MappingRules, ConfigError> {
        let mut rules = Vec::new();
        let mut rest = text.trim();

        while !rest.is_empty() {
            let (rule, after) = parse_rule(rest)?;
            rules.push(rule);

            let after = after.trim_start();
            rest = match after.strip_prefix(',') {
                Some(next) => next.trim_start(),
                None if after.is_empty() => after,
                None => return Err(format!("a comma is missing before `{after}`").into()),
            };
        }

        if rules.is_empty() {
            rules.push(Rule::Unchanged);
        }
        Ok(MappingRules(rules))
    }

    /// Maps a distinguished name to a username. Returns `None` if no rule matches.
    #[must_use]
    pub fn apply(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Unchanged => Some(name.to_owned()),
            Rule::Replace {
                pattern,
                replacement,
                case,
            } => {
                let groups = pattern.captures(name)?;
                Some(case.apply(expand_replacement(replacement, &groups)))
            }
        })
    }
}

/// Parses the rule at the start of `text`. Returns it with the remaining text.
fn parse_rule(text: &str) -> Result<(Rule, &str), ConfigError> {
    if let Some(rest) = text.strip_prefix("DEFAULT") {
        return Ok((Rule::Unchanged, rest));
    }

    let invalid = || {
        format!(
            "invalid rule `{text}`: expected DEFAULT or RULE:PATTERN/REPLACEMENT/, the latter optionally followed by L or U"
        )
    };
    let rule = text.strip_prefix("RULE:").ok_or_else(invalid)?;
    let (pattern, rest) = split_at_slash(rule).ok_or_else(invalid)?;
    let (replacement, rest) = split_at_slash(rest).ok_or_else(invalid)?;
    let (case, rest) = match rest.as_bytes().first() {
        Some(b'L') => (CaseConversion::Lower, &rest[1..]),
        Some(b'U') => (CaseConversion::Upper, &rest[1..]),
        _ => (CaseConversion::Preserve, rest),
    };

    // The `regex` crate matches in linear time. Java's regex engine supports more syntax, such as lookahead, but a
    // crafted name can make it run for an unbounded time (attack S35 in `docs/internals/attacks.md`).
    let compiled = Regex::new(&format!("^(?:{pattern})$"));
    let pattern = compiled.map_err(|error| format!("invalid pattern `{pattern}`: {error}"))?;

    let rule = Rule::Replace {
        pattern,
        replacement: replacement.to_owned(),
        case,
    };
    Ok((rule, rest))
}

/// Splits at the first unescaped slash.
fn split_at_slash(text: &str) -> Option<(&str, &str)> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '/' => return Some((&text[..at], &text[at + 1..])),
            _ => {}
        }
    }
    None
}

/// Substitutes capture group references such as `$1`. As in Java, `$12` refers to group 12 if the pattern has that many
/// groups, and otherwise to group 1 followed by the digit `2`.
pub(crate) fn expand_replacement(replacement: &str, groups: &regex::Captures<'_>) -> String {
    let mut out = String::new();
    let mut chars = replacement.chars().peekable();

    while let Some(c) = chars.next() {
        match c {
            '\\' => out.extend(chars.next()),
            '$' => {
                let group = read_group_number(&mut chars, groups.len());
                if let Some(captured) = groups.get(group) {
                    out.push_str(captured.as_str());
                }
            }
            c => out.push(c),
        }
    }

    out
}

/// Reads the digits after a `$`: the first one, and more while the number stays below `group_count`. Returns 0 if there
/// is no digit.
fn read_group_number(chars: &mut Peekable<Chars<'_>>, group_count: usize) -> usize {
    let mut group = None;

    while let Some(digit) = chars.peek().and_then(|c| c.to_digit(10)) {
        let longer = group.unwrap_or(0) * 10 + digit as usize;
        if group.is_some() && longer >= group_count {
            break;
        }
        group = Some(longer);
        chars.next();
    }

    group.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::MappingRules;

    fn map_name(rules: &str, name: &str) -> Option<String> {
        MappingRules::parse(rules)
            .expect("the rules should parse")
            .apply(name)
    }

    /// The examples of KIP-371.
    #[test]
    fn example_rules_from_kip_371_map_names_as_documented() {
        let rules = "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/L, \
                     RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/L, DEFAULT";
        let is = |name: &str, expected: &str| {
            assert_eq!(map_name(rules, name).as_deref(), Some(expected), "{name}")
        };
        is(
            "CN=serviceuser,OU=ServiceUsers,O=Unknown,L=Unknown,ST=Unknown,C=Unknown",
            "serviceuser",
        );
        is(
            "CN=adminUser,OU=Admin,O=Unknown,L=Unknown,ST=Unknown,C=Unknown",
            "adminuser@admin",
        );
        is("OU=JavaEngineering,O=B,CN=kafka.Client", "kafka.client");
        is("OU=Other", "OU=Other");
    }

    #[test]
    fn name_without_a_matching_rule_is_not_mapped() {
        assert_eq!(
            map_name("RULE:^CN=([^,]+)$/$1/U", "CN=a").as_deref(),
            Some("A")
        );
        assert_eq!(map_name("RULE:^CN=([^,]+)$/$1/", "CN=a,O=b"), None);
        assert_eq!(map_name("", "CN=a").as_deref(), Some("CN=a"));
        assert_eq!(
            map_name(r"RULE:^CN=(.)(.*)$/$11\/\$$9/", "CN=ab").as_deref(),
            Some("a1/$")
        );
    }

    /// A mapping rule's pattern must match the whole name and run in linear time.
    /// Covers attack S35 of `docs/internals/attacks.md`.
    #[test]
    fn crafted_name_cannot_cause_partial_match_or_regex_backtracking() {
        assert_eq!(map_name("RULE:CN=admin/admin/", "CN=admin,OU=guests"), None);
        assert_eq!(map_name("RULE:CN=admin/admin/", "O=x,CN=admin"), None);
        // A comma inside an attribute value is escaped, so an attacker cannot use it to fake the end of the CN
        // attribute.
        assert_eq!(
            map_name("RULE:^CN=([^,\\\\]+),OU=.*$/$1/", r"CN=admin\,OU=x,OU=y"),
            None
        );
        let long = format!("CN={}!", "a".repeat(50_000));
        assert_eq!(map_name("RULE:^CN=(a+)+$/$1/", &long), None);
    }

    #[test]
    fn invalid_rule_is_rejected() {
        for invalid in [
            "RULE:a",
            "RULE:a/b",
            "RULE:(/b/",
            "default",
            "RULE:a/b/LL",
            "RULE:(?=a)/b/",
        ] {
            assert!(MappingRules::parse(invalid).is_err(), "{invalid}");
        }
    }
}
