//! Config definitions and value validation.

use crate::list::{has_empty_item, list_items};
use crate::validators;
use types::ConfigError;

/// Configs that Kafka can change dynamically but that Thalweg reads only at startup.
const STARTUP_ONLY_CONFIGS: [&str; 3] = [
    "config.providers",
    "listener.security.protocol.map",
    "listeners",
];

/// The type of a config; the discriminant is its code in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigType {
    /// true or false.
    Boolean = 1,
    /// Text.
    String = 2,
    /// A 32-bit integer.
    Int = 3,
    /// A 16-bit integer.
    Short = 4,
    /// A 64-bit integer.
    Long = 5,
    /// A floating-point number.
    Double = 6,
    /// A comma-separated list.
    List = 7,
    /// The name of a Java class.
    Class = 8,
    /// Sensitive text that is never displayed.
    Password = 9,
}

/// The dynamic update mode of a node config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DynamicUpdateMode {
    /// Can be set only at startup.
    ReadOnly,
    /// Can be updated for the whole cluster or for one broker.
    ClusterWide,
    /// Can be updated for one broker.
    PerBroker,
}

/// Whether this version implements a config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSupport {
    /// Implemented.
    Implemented,
    /// Not implemented yet. Setting it causes a warning.
    Unimplemented,
    /// Tunes a part of the JVM or of Apache Kafka that Thalweg does not have. Holds the reason. Setting it causes a
    /// warning.
    NotApplicable(&'static str),
    /// Not implemented yet, and unsafe to ignore. Setting it is an error.
    UnsafeToIgnore,
}

/// The definition of one config.
#[derive(Clone, Copy, Debug)]
pub struct ConfigDef {
    /// The config name.
    pub name: &'static str,
    /// The value type.
    pub config_type: ConfigType,
    /// The default value, or `None` if it is null or the config is required.
    pub default: Option<&'static str>,
    /// The values that are allowed, in Kafka's notation: `[0,...]`, `[1,...,9] or -1`, `[a, b]`.
    pub valid_values_rule: &'static str,
    /// The dynamic update mode in Kafka. See [`ConfigDef::supported_update_mode`].
    pub update: DynamicUpdateMode,
    /// Whether the config is implemented.
    pub support: ConfigSupport,
}

impl ConfigDef {
    /// Validates a value.
    ///
    /// # Errors
    ///
    /// Returns a message in Kafka's wording with the value, the config name and the problem.
    pub fn validate_value(&self, value: &str) -> Result<(), ConfigError> {
        let value = value.trim();
        let invalid = |reason: &str| {
            Err(format!(
                "Invalid value {value} for configuration {}: {reason}",
                self.name
            ))
        };
        if let Err(reason) = validators::run_extra_validator(self.name, value) {
            return Ok(invalid(reason)?);
        }
        let number = match self.config_type {
            ConfigType::Boolean => {
                let known =
                    value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false");
                return if known {
                    Ok(())
                } else {
                    Ok(invalid("Expected value to be either true or false")?)
                };
            }
            ConfigType::Int => value.parse::<i32>().ok().map(f64::from),
            ConfigType::Short => value.parse::<i16>().ok().map(f64::from),
            ConfigType::Long => value.parse::<i64>().ok().map(|number| number as f64),
            ConfigType::Double => value
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite()),
            ConfigType::List => return self.validate_list(value),
            ConfigType::String | ConfigType::Class | ConfigType::Password => {
                return self.validate_string(value);
            }
        };
        let Some(number) = number else {
            return Ok(invalid(&format!(
                "Not a number of type {}",
                self.type_name()
            ))?);
        };
        Ok(self
            .check_range(number)
            .or_else(|reason| invalid(&reason))?)
    }

    /// Returns how Thalweg lets this node config be updated. A config that is read only at startup or that is rejected
    /// is read-only, because accepting a change would wrongly imply that it had taken effect.
    #[must_use]
    pub fn supported_update_mode(&self) -> DynamicUpdateMode {
        let is_fixed = STARTUP_ONLY_CONFIGS.contains(&self.name)
            || self.support == ConfigSupport::UnsafeToIgnore;
        if is_fixed {
            DynamicUpdateMode::ReadOnly
        } else {
            self.update
        }
    }

    /// Returns a warning if setting this config to `value` is accepted but has no effect. `key` is the name under which
    /// it is set, which may have a listener prefix. The warning never contains the value.
    #[must_use]
    pub fn no_effect_warning(&self, key: &str, value: &str) -> Option<String> {
        match self.support {
            _ if self.default == Some(value.trim()) => None,
            ConfigSupport::Implemented | ConfigSupport::UnsafeToIgnore => None,
            ConfigSupport::Unimplemented => {
                Some(format!("{key} is not implemented yet and has no effect"))
            }
            ConfigSupport::NotApplicable(reason) => Some(format!(
                "{key} is not applicable and has no effect: {reason}"
            )),
        }
    }

    /// Returns a value as its readers expect it: trimmed, and in lowercase if it is a Boolean.
    #[must_use]
    pub fn normalize_value(&self, value: &str) -> String {
        let value = value.trim();
        if self.config_type == ConfigType::Boolean {
            value.to_ascii_lowercase()
        } else {
            value.to_owned()
        }
    }

    /// Returns Kafka's name for the type.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self.config_type {
            ConfigType::Boolean => "BOOLEAN",
            ConfigType::String => "STRING",
            ConfigType::Int => "INT",
            ConfigType::Short => "SHORT",
            ConfigType::Long => "LONG",
            ConfigType::Double => "DOUBLE",
            ConfigType::List => "LIST",
            ConfigType::Class => "CLASS",
            ConfigType::Password => "PASSWORD",
        }
    }

    fn check_range(&self, number: f64) -> Result<(), ConfigError> {
        let (range, or) = self
            .valid_values_rule
            .split_once(" or ")
            .unwrap_or((self.valid_values_rule, ""));
        if or.parse() == Ok(number) {
            return Ok(());
        }
        let Some(range) = range
            .strip_prefix('[')
            .and_then(|range| range.strip_suffix(']'))
        else {
            return Ok(());
        };
        let mut bounds = range.split(',').filter_map(|word| word.parse::<f64>().ok());
        if bounds.next().is_some_and(|low| number < low) {
            return Err(format!(
                "Value must be at least {}",
                range.split(',').next().unwrap_or_default()
            )
            .into());
        }
        match bounds.next() {
            Some(high) if number > high => Err(format!("Value must be no more than {high}").into()),
            _ => Ok(()),
        }
    }

    /// Returns the allowed values if `valid_values_rule` is an enumeration such as `[a, b]`.
    fn enumerated_values(&self) -> Option<Vec<&'static str>> {
        let (_, list) = self.valid_values_rule.split_once('[')?;
        let list = list.strip_suffix(']')?;
        (!list.contains(':')).then(|| list.split(", ").collect())
    }

    fn validate_string(&self, value: &str) -> Result<(), ConfigError> {
        let reason = match self.enumerated_values() {
            Some(allowed) => {
                let any_case = self.valid_values_rule.starts_with("(case insensitive)");
                let fits = |word: &&str| {
                    if any_case {
                        word.eq_ignore_ascii_case(value)
                    } else {
                        *word == value
                    }
                };
                if allowed.iter().any(fits) {
                    return Ok(());
                }
                format!("String must be one of: {}", allowed.join(", "))
            }
            None if self.valid_values_rule == "non-empty string" && value.is_empty() => {
                "String must be non-empty".to_owned()
            }
            None => return Ok(()),
        };
        Err(format!(
            "Invalid value {value} for configuration {}: {reason}",
            self.name
        )
        .into())
    }

    fn validate_list(&self, value: &str) -> Result<(), ConfigError> {
        let Some(allowed) = self.enumerated_values() else {
            return Ok(());
        };
        if has_empty_item(value) {
            return Err(format!(
                "Invalid value {value} for configuration {}: the list contains an empty entry",
                self.name
            )
            .into());
        }
        for word in list_items(value) {
            if !allowed.contains(&word) {
                let list = allowed.join(", ");
                return Err(format!(
                    "Invalid value {word} for configuration {}: String must be one of: {list}",
                    self.name
                )
                .into());
            }
        }
        Ok(())
    }
}
