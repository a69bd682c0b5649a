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
        validators::run_extra_validator(self.name, value)
            .map_err(|reason| self.invalid_value(value, reason))?;

        let number = match self.config_type {
            ConfigType::Boolean => return self.validate_boolean(value),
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
            let reason = format!("Not a number of type {}", self.type_name());
            return Err(self.invalid_value(value, reason));
        };
        self.check_range(number)
            .map_err(|reason| self.invalid_value(value, reason))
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
        if self.default == Some(value.trim()) {
            return None;
        }

        match self.support {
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

    fn invalid_value(&self, value: &str, reason: impl std::fmt::Display) -> ConfigError {
        let name = self.name;
        format!("Invalid value {value} for configuration {name}: {reason}").into()
    }

    fn validate_boolean(&self, value: &str) -> Result<(), ConfigError> {
        if value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false") {
            return Ok(());
        }

        Err(self.invalid_value(value, "Expected value to be either true or false"))
    }

    /// Checks a number against a rule such as `[0,...]` or `[1,...,9] or -1`. Any other rule accepts all numbers.
    fn check_range(&self, number: f64) -> Result<(), ConfigError> {
        let rule = self.valid_values_rule;
        let (range, special_value) = rule.split_once(" or ").unwrap_or((rule, ""));
        if special_value.parse() == Ok(number) {
            return Ok(());
        }

        let Some(range) = range
            .strip_prefix('[')
            .and_then(|range| range.strip_suffix(']'))
        else {
            return Ok(());
        };
        let mut bounds = range.split(',').filter_map(|word| word.parse::<f64>().ok());

        if let Some(min) = bounds.next()
            && number < min
        {
            let min_text = range.split(',').next().unwrap_or_default();
            return Err(format!("Value must be at least {min_text}").into());
        }
        if let Some(max) = bounds.next()
            && number > max
        {
            return Err(format!("Value must be no more than {max}").into());
        }

        Ok(())
    }

    /// Returns the allowed values if `valid_values_rule` is an enumeration such as `[a, b]`.
    fn enumerated_values(&self) -> Option<Vec<&'static str>> {
        let (_, list) = self.valid_values_rule.split_once('[')?;
        let list = list.strip_suffix(']')?;
        if list.contains(':') {
            return None;
        }

        Some(list.split(", ").collect())
    }

    fn validate_string(&self, value: &str) -> Result<(), ConfigError> {
        if self.valid_values_rule == "non-empty string" && value.is_empty() {
            return Err(self.invalid_value(value, "String must be non-empty"));
        }
        let Some(allowed) = self.enumerated_values() else {
            return Ok(());
        };

        let is_allowed = if self.valid_values_rule.starts_with("(case insensitive)") {
            allowed.iter().any(|word| word.eq_ignore_ascii_case(value))
        } else {
            allowed.contains(&value)
        };
        if !is_allowed {
            let reason = format!("String must be one of: {}", allowed.join(", "));
            return Err(self.invalid_value(value, reason));
        }

        Ok(())
    }

    fn validate_list(&self, value: &str) -> Result<(), ConfigError> {
        let Some(allowed) = self.enumerated_values() else {
            return Ok(());
        };
        if has_empty_item(value) {
            return Err(self.invalid_value(value, "the list contains an empty entry"));
        }

        for word in list_items(value) {
            if !allowed.contains(&word) {
                let reason = format!("String must be one of: {}", allowed.join(", "));
                return Err(self.invalid_value(word, reason));
            }
        }

        Ok(())
    }
}
