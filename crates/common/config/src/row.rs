//! Config definitions and value validation.

use crate::list::{has_gap, words};
use crate::rules;
use types::ConfigError;

/// The type of a config; the discriminant is its code in DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Kind {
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
pub enum Update {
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
    Yes,
    /// Not implemented yet. Setting it causes a warning.
    NotYet,
    /// Not implemented yet, and unsafe to ignore. Setting it is an error.
    Protects,
}

/// The definition of one config.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The config name.
    pub name: &'static str,
    /// The value type.
    pub kind: Kind,
    /// The default value, or `None` if it is null or the config is required.
    pub default: Option<&'static str>,
    /// The values that are allowed, in Kafka's notation: `[0,...]`, `[1,...,9] or -1`, `[a, b]`.
    pub valid: &'static str,
    /// The dynamic update mode.
    pub update: Update,
    /// Whether the config is implemented.
    pub honoured: ConfigSupport,
}

impl Row {
    /// Validates a value.
    ///
    /// # Errors
    ///
    /// Returns a message in Kafka's wording with the value, the config name and the problem.
    pub fn check(&self, value: &str) -> Result<(), ConfigError> {
        let value = value.trim();
        let invalid = |why: &str| Err(format!("Invalid value {value} for configuration {}: {why}", self.name));
        if let Err(why) = rules::check(self.name, value) {
            return Ok(invalid(why)?);
        }
        let number = match self.kind {
            Kind::Boolean => {
                let known = value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false");
                return if known { Ok(()) } else { Ok(invalid("Expected value to be either true or false")?) };
            }
            Kind::Int => value.parse::<i32>().ok().map(f64::from),
            Kind::Short => value.parse::<i16>().ok().map(f64::from),
            Kind::Long => value.parse::<i64>().ok().map(|number| number as f64),
            Kind::Double => value.parse::<f64>().ok().filter(|number| number.is_finite()),
            Kind::List => return self.check_words(value),
            Kind::String | Kind::Class | Kind::Password => return self.check_text(value),
        };
        let Some(number) = number else {
            return Ok(invalid(&format!("Not a number of type {}", self.type_name()))?);
        };
        Ok(self.check_range(number).or_else(|why| invalid(&why))?)
    }

    /// Returns Kafka's name for the type.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        match self.kind {
            Kind::Boolean => "BOOLEAN",
            Kind::String => "STRING",
            Kind::Int => "INT",
            Kind::Short => "SHORT",
            Kind::Long => "LONG",
            Kind::Double => "DOUBLE",
            Kind::List => "LIST",
            Kind::Class => "CLASS",
            Kind::Password => "PASSWORD",
        }
    }

    fn check_range(&self, number: f64) -> Result<(), ConfigError> {
        let (range, or) = self.valid.split_once(" or ").unwrap_or((self.valid, ""));
        if or.parse() == Ok(number) {
            return Ok(());
        }
        let Some(range) = range.strip_prefix('[').and_then(|range| range.strip_suffix(']')) else { return Ok(()) };
        let mut bounds = range.split(',').filter_map(|word| word.parse::<f64>().ok());
        if bounds.next().is_some_and(|low| number < low) {
            return Err(format!("Value must be at least {}", range.split(',').next().unwrap_or_default()).into());
        }
        match bounds.next() {
            Some(high) if number > high => Err(format!("Value must be no more than {high}").into()),
            _ => Ok(()),
        }
    }

    /// Returns the values that an `[a, b]` rule allows.
    fn allowed(&self) -> Option<Vec<&'static str>> {
        let (_, list) = self.valid.split_once('[')?;
        let list = list.strip_suffix(']')?;
        (!list.contains(':')).then(|| list.split(", ").collect())
    }

    fn check_text(&self, value: &str) -> Result<(), ConfigError> {
        let why = match self.allowed() {
            Some(allowed) => {
                let any_case = self.valid.starts_with("(case insensitive)");
                let fits = |word: &&str| if any_case { word.eq_ignore_ascii_case(value) } else { *word == value };
                if allowed.iter().any(fits) {
                    return Ok(());
                }
                format!("String must be one of: {}", allowed.join(", "))
            }
            None if self.valid == "non-empty string" && value.is_empty() => "String must be non-empty".to_owned(),
            None => return Ok(()),
        };
        Err(format!("Invalid value {value} for configuration {}: {why}", self.name).into())
    }

    fn check_words(&self, value: &str) -> Result<(), ConfigError> {
        let Some(allowed) = self.allowed() else { return Ok(()) };
        if has_gap(value) {
            return Err(
                format!("Invalid value {value} for configuration {}: a word of the list is empty", self.name).into()
            );
        }
        for word in words(value) {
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
