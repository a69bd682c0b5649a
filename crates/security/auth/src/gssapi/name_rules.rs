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

/// Names that ACLs could not tell from the wildcard or from an unauthenticated client (attack S37 in
/// `docs/internals/attacks.md`).
const RESERVED_NAMES: [&str; 3] = ["", "*", "ANONYMOUS"];

/// The reason why a rule is invalid.
#[derive(Debug, thiserror::Error)]
enum RuleError {
    #[error("expected DEFAULT or RULE:[N:FORMAT](FILTER)s/PATTERN/REPLACEMENT/")]
    Syntax,
    #[error("unexpected `{suffix}` at the end: expected /L, /U or nothing")]
    UnexpectedSuffix { suffix: String },
    #[error("`${digits}` is not one of $0 to ${components}")]
    UnknownParameter { digits: String, components: usize },
    #[error(transparent)]
    Pattern(regex::Error),
}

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

        let config = "sasl.kerberos.principal.to.local.rules";
        let user = self
            .rules
            .iter()
            .find_map(|rule| self.apply_rule(rule, &parameters));
        let Some(user) = user else {
            let realm = self
                .default_realm
                .as_deref()
                .unwrap_or("not set in krb5.conf");
            let reason = format!(
                "no rule in {config} applies to {principal} (the default realm is {realm})"
            );
            return Err(reason.into());
        };

        if user.contains(['/', '@']) || RESERVED_NAMES.contains(&user.as_str()) {
            let reason = format!(
                "{config} maps {principal} to `{user}`, which is reserved or contains / or @"
            );
            return Err(reason.into());
        }
        Ok(user)
    }

    /// Returns the username if `rule` applies to the principal whose realm and components are `parameters`.
    fn apply_rule(&self, rule: &Rule, parameters: &[&str]) -> Option<String> {
        match rule {
            Rule::Default => {
                let is_default_realm = self.default_realm.as_deref() == Some(parameters[0]);
                is_default_realm.then(|| parameters[1].to_owned())
            }
            Rule::Custom(rule) => rule.apply(parameters),
        }
    }
}

/// Returns a principal's realm followed by its one or two components. Rejects escape sequences, with which one
/// principal could imitate the separators of another.
fn split_principal(principal: &str) -> Option<Vec<&str>> {
    let (name, realm) = principal.split_once('@')?;
    if realm.contains(['/', '@']) || principal.contains('\\') {
        return None;
    }

    let parameters: Vec<&str> = std::iter::once(realm).chain(name.split('/')).collect();
    (parameters.len() <= 3).then_some(parameters)
}

impl CustomRule {
    /// Parses `RULE:[N:FORMAT](FILTER)s/PATTERN/REPLACEMENT/g/L`. Everything after the closing bracket is optional.
    fn parse(text: &str) -> Result<CustomRule, RuleError> {
        let rest = text.strip_prefix("RULE:[").ok_or(RuleError::Syntax)?;
        let (components, rest) = rest.split_once(':').ok_or(RuleError::Syntax)?;
        let components: usize = components.parse().map_err(|_| RuleError::Syntax)?;
        let (format, rest) = rest.split_once(']').ok_or(RuleError::Syntax)?;

        let (filter, rest) = parse_filter(rest)?;
        let (substitution, rest) = parse_substitution(rest)?;
        let case = match rest.strip_prefix('/').unwrap_or(rest) {
            "" => CaseConversion::Preserve,
            "L" => CaseConversion::Lower,
            "U" => CaseConversion::Upper,
            other => {
                let suffix = other.to_owned();
                return Err(RuleError::UnexpectedSuffix { suffix });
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

    /// Returns the username if the rule applies. `parameters` are the principal's realm, followed by its components.
    fn apply(&self, parameters: &[&str]) -> Option<String> {
        let components = parameters.len() - 1;
        if components != self.components {
            return None;
        }

        let mut name = String::new();
        for (text, index) in &self.format {
            name.push_str(text);
            if let Some(index) = index {
                name.push_str(parameters[*index]);
            }
        }

        if let Some(filter) = &self.filter
            && !filter.is_match(&name)
        {
            return None;
        }

        if let Some(substitution) = &self.substitution {
            name = substitution.apply(&name);
        }
        Some(self.case.apply(name))
    }
}

impl Substitution {
    fn apply(&self, name: &str) -> String {
        let expand = |groups: &Captures<'_>| expand_replacement(&self.replacement, groups);
        if self.replaces_all {
            self.pattern.replace_all(name, expand).into_owned()
        } else {
            self.pattern.replace(name, expand).into_owned()
        }
    }
}

/// Parses an optional `(FILTER)` at the start of `text`. Returns it with the remaining text.
fn parse_filter(text: &str) -> Result<(Option<Regex>, &str), RuleError> {
    let Some(rest) = text.strip_prefix('(') else {
        return Ok((None, text));
    };

    let (pattern, rest) = rest.split_once(')').ok_or(RuleError::Syntax)?;
    let filter = compile(&format!("^(?:{pattern})$"))?;
    Ok((Some(filter), rest))
}

/// Parses an optional `s/PATTERN/REPLACEMENT/g` at the start of `text`. Returns it with the remaining text.
fn parse_substitution(text: &str) -> Result<(Option<Substitution>, &str), RuleError> {
    let Some(rest) = text.strip_prefix("s/") else {
        return Ok((None, text));
    };

    let (pattern, rest) = rest.split_once('/').ok_or(RuleError::Syntax)?;
    let (replacement, rest) = rest.split_once('/').ok_or(RuleError::Syntax)?;
    let substitution = Substitution {
        pattern: compile(pattern)?,
        replacement: replacement.to_owned(),
        replaces_all: rest.starts_with('g'),
    };

    Ok((Some(substitution), rest.strip_prefix('g').unwrap_or(rest)))
}

fn compile(pattern: &str) -> Result<Regex, RuleError> {
    // The `regex` crate matches in linear time, whatever the name (attack S35 in `docs/internals/attacks.md`).
    Regex::new(pattern).map_err(RuleError::Pattern)
}

/// Splits a format into pairs of literal text and the index of the `$N` parameter that follows it, if any.
fn parse_format(
    mut format: &str,
    components: usize,
) -> Result<Vec<(String, Option<usize>)>, RuleError> {
    let mut parts = Vec::new();

    while let Some((text, after)) = format.split_once('$') {
        let digit_count = after.bytes().take_while(u8::is_ascii_digit).count();
        let (digits, rest) = after.split_at(digit_count);
        let index = match digits.parse::<usize>() {
            Ok(index) if index <= components => index,
            _ => {
                let digits = digits.to_owned();
                return Err(RuleError::UnknownParameter { digits, components });
            }
        };

        parts.push((text.to_owned(), Some(index)));
        format = rest;
    }

    parts.push((format.to_owned(), None));
    Ok(parts)
}
