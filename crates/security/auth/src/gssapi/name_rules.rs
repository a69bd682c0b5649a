//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a username.
//!
//! The first rule that applies is used. `DEFAULT` maps a principal of the default realm to its first component.
//! `RULE:[N:FORMAT](FILTER)s/PATTERN/REPLACEMENT/g/L` applies to principals with N components. It fills in FORMAT, in
//! which `$0` is the realm and `$1` and `$2` are the components, and applies if FILTER matches the whole result. It
//! then replaces PATTERN and converts the case. Everything after the closing bracket is optional.

use crate::error::AuthError;
use crate::mapping_rules::{CaseConversion, expand_replacement};
use regex::{Captures, Regex};
use types::ConfigError;

const RULE_SYNTAX: &str = "expected DEFAULT or RULE:[N:FORMAT](FILTER)s/PATTERN/REPLACEMENT/";
/// Names that ACLs could not tell from the wildcard or from an unauthenticated client (attack S37 in
/// `docs/internals/attacks.md`).
const RESERVED_NAMES: [&str; 3] = ["", "*", "ANONYMOUS"];

/// A listener's rules for mapping Kerberos principals.
#[derive(Clone, Debug)]
pub struct KerberosNameRules {
    rules: Vec<Rule>,
    default_realm: Option<String>,
}

#[derive(Clone, Debug)]
enum Rule {
    Default,
    Custom(CustomRule),
}

#[derive(Clone, Debug)]
struct CustomRule {
    components: usize,
    /// The format, as pairs of literal text and the index of the parameter that follows it.
    format: Vec<(String, Option<usize>)>,
    filter: Option<Regex>,
    substitution: Option<Substitution>,
    case: CaseConversion,
}

#[derive(Clone, Debug)]
struct Substitution {
    pattern: Regex,
    replacement: String,
    replaces_all: bool,
}

impl KerberosNameRules {
    /// Parses the items of the config. `default_realm` is that of `krb5.conf`; without one, `DEFAULT` never applies.
    ///
    /// # Errors
    /// Returns the invalid rule and the reason.
    pub fn parse<'r>(
        rules: impl Iterator<Item = &'r str>,
        default_realm: Option<String>,
    ) -> Result<KerberosNameRules, ConfigError> {
        let parse = |text: &str| match text {
            "DEFAULT" => Ok(Rule::Default),
            _ => CustomRule::parse(text)
                .map(Rule::Custom)
                .map_err(|reason| format!("invalid rule `{text}`: {reason}")),
        };
        let rules = rules.map(parse).collect::<Result<Vec<_>, _>>()?;
        if rules.is_empty() {
            return Err("there are no rules, so no client could authenticate".into());
        }
        Ok(KerberosNameRules {
            rules,
            default_realm,
        })
    }

    /// Maps a principal of the form `NAME@REALM` or `NAME/HOST@REALM` to a username.
    ///
    /// # Errors
    /// Fails if the principal has another form, no rule applies, or the result is not a valid username.
    pub fn apply(&self, principal: &str) -> Result<String, AuthError> {
        let parameters = split_principal(principal).ok_or_else(|| {
            format!("Kerberos principal {principal} is neither NAME@REALM nor NAME/HOST@REALM")
        })?;
        let realm = self.default_realm.as_deref();
        let user = self.rules.iter().find_map(|rule| match rule {
            Rule::Default => (realm == Some(parameters[0])).then(|| parameters[1].to_owned()),
            Rule::Custom(rule) => rule.apply(&parameters),
        });
        let config = "sasl.kerberos.principal.to.local.rules";
        match user {
            None => {
                let realm = realm.unwrap_or("not set in krb5.conf");
                Err(format!(
                    "no rule in {config} applies to {principal} (the default realm is {realm})"
                )
                .into())
            }
            Some(user) if user.contains(['/', '@']) || RESERVED_NAMES.contains(&user.as_str()) => {
                Err(format!(
                    "{config} maps {principal} to `{user}`, which is reserved or contains / or @"
                )
                .into())
            }
            Some(user) => Ok(user),
        }
    }
}

/// Returns a principal's realm followed by its one or two components. Rejects escape sequences, with which one
/// principal could imitate the separators of another.
fn split_principal(principal: &str) -> Option<Vec<&str>> {
    let (name, realm) = principal.split_once('@')?;
    let parameters: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
    (parameters.len() <= 3 && !realm.contains(['/', '@']) && !principal.contains('\\'))
        .then_some(parameters)
}

impl CustomRule {
    fn parse(text: &str) -> Result<CustomRule, String> {
        let (components, rest) = text
            .strip_prefix("RULE:[")
            .and_then(|rest| rest.split_once(':'))
            .ok_or(RULE_SYNTAX)?;
        let components: usize = components.parse().map_err(|_| RULE_SYNTAX)?;
        let (format, mut rest) = rest.split_once(']').ok_or(RULE_SYNTAX)?;
        // The `regex` crate matches in linear time, whatever the name (attack S35 in `docs/internals/attacks.md`).
        let compile = |pattern: &str| Regex::new(pattern).map_err(|error| error.to_string());
        let (mut filter, mut substitution) = (None, None);
        if let Some(after) = rest.strip_prefix('(') {
            let (pattern, after) = after.split_once(')').ok_or(RULE_SYNTAX)?;
            (filter, rest) = (Some(compile(&format!("^(?:{pattern})$"))?), after);
        }
        if let Some(after) = rest.strip_prefix("s/") {
            let (pattern, after) = after.split_once('/').ok_or(RULE_SYNTAX)?;
            let (replacement, after) = after.split_once('/').ok_or(RULE_SYNTAX)?;
            let (pattern, replacement) = (compile(pattern)?, replacement.to_owned());
            substitution = Some(Substitution {
                pattern,
                replacement,
                replaces_all: after.starts_with('g'),
            });
            rest = after.strip_prefix('g').unwrap_or(after);
        }
        let case = match rest.strip_prefix('/').unwrap_or(rest) {
            "" => CaseConversion::Preserve,
            "L" => CaseConversion::Lower,
            "U" => CaseConversion::Upper,
            other => {
                return Err(format!(
                    "unexpected `{other}` at the end: expected /L, /U or nothing"
                ));
            }
        };
        Ok(CustomRule {
            components,
            format: parse_format(format, components)?,
            filter,
            substitution,
            case,
        })
    }

    fn apply(&self, parameters: &[&str]) -> Option<String> {
        if parameters.len() - 1 != self.components {
            return None;
        }
        let parts = self
            .format
            .iter()
            .flat_map(|(text, index)| [text.as_str(), index.map_or("", |at| parameters[at])]);
        let mut name: String = parts.collect();
        if self
            .filter
            .as_ref()
            .is_some_and(|filter| !filter.is_match(&name))
        {
            return None;
        }
        if let Some(Substitution {
            pattern,
            replacement,
            replaces_all,
        }) = &self.substitution
        {
            // A limit of 0 replaces all matches.
            let limit = usize::from(!replaces_all);
            let expand = |groups: &Captures<'_>| expand_replacement(replacement, groups);
            name = pattern.replacen(&name, limit, expand).into_owned();
        }
        Some(self.case.apply(name))
    }
}

fn parse_format(
    mut format: &str,
    components: usize,
) -> Result<Vec<(String, Option<usize>)>, String> {
    let mut parts = Vec::new();
    while let Some((text, after)) = format.split_once('$') {
        let (digits, rest) = after.split_at(
            after
                .find(|c: char| !c.is_ascii_digit())
                .unwrap_or(after.len()),
        );
        let index = digits.parse().ok().filter(|index| *index <= components);
        let index =
            index.ok_or_else(|| format!("`${digits}` is not one of $0 to ${components}"))?;
        parts.push((text.to_owned(), Some(index)));
        format = rest;
    }
    parts.push((format.to_owned(), None));
    Ok(parts)
}
