//! Typed keys for the node's configs. The keys themselves are in [`crate::keys`].
//!
//! Creating a key looks up its row while the crate compiles. A misspelled name, a wrong type, or a static read of a
//! config that can change at run time is therefore a compile error.

use crate::node::NODE_CONFIG_DEFS;
use crate::row::{ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode};
use std::marker::PhantomData;
use std::str::FromStr;

/// Declares a constant for each key.
macro_rules! keys {
    ($($constant:ident: $key_type:ty = $name:literal;)*) => {$(
        #[doc = concat!("The key of `", $name, "`.")]
        pub const $constant: $key_type = <$key_type>::new($name);
    )*};
}
pub(crate) use keys;

/// The key of a config that is fixed while the node runs. `T` is `i64`, `bool` or [`Text`].
#[derive(Clone, Copy, Debug)]
pub struct Key<T> {
    name: &'static str,
    value_type: PhantomData<T>,
}

/// The type of a config that is read as text, such as a string or a list. It may have no value.
#[derive(Clone, Copy, Debug)]
pub enum Text {}

/// The type of a config that always has a value, because it has a default.
pub trait Scalar: FromStr {}

impl Scalar for i64 {}
impl Scalar for bool {}

impl<T> Key<T> {
    /// Returns the config's name in a properties file.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    const fn of_row(row: &ConfigDef) -> Self {
        assert!(!is_dynamic(row), "this config needs a `DynamicKey`");

        Self {
            name: row.name,
            value_type: PhantomData,
        }
    }
}

impl Key<i64> {
    pub(crate) const fn new(name: &str) -> Self {
        let row = find_row(name);
        let is_integer = matches!(
            row.config_type,
            ConfigType::Short | ConfigType::Int | ConfigType::Long
        );
        assert!(
            is_integer && row.default.is_some(),
            "this config is not an integer with a default"
        );

        Self::of_row(row)
    }
}

impl Key<bool> {
    pub(crate) const fn new(name: &str) -> Self {
        let row = find_row(name);
        let is_boolean = matches!(row.config_type, ConfigType::Boolean);
        assert!(
            is_boolean && row.default.is_some(),
            "this config is not a boolean with a default"
        );

        Self::of_row(row)
    }
}

impl Key<Text> {
    pub(crate) const fn new(name: &str) -> Self {
        Self::of_row(find_row(name))
    }
}

/// The key of a config that the cluster's metadata can override while the node runs (KIP-226). Read it with
/// `node_context::DynamicConfig`, because a `NodeConfig` has only the value in the properties file.
#[derive(Clone, Copy, Debug)]
pub struct DynamicKey {
    name: &'static str,
}

impl DynamicKey {
    pub(crate) const fn new(name: &str) -> Self {
        let row = find_row(name);
        assert!(
            is_dynamic(row) && row.default.is_some(),
            "this config is not dynamic, or has no default"
        );

        Self { name: row.name }
    }

    /// Returns the config's name in a properties file or a request.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }
}

const fn is_dynamic(row: &ConfigDef) -> bool {
    let is_implemented = matches!(row.support, ConfigSupport::Implemented);
    is_implemented && !matches!(row.update, DynamicUpdateMode::ReadOnly)
}

const fn find_row(name: &str) -> &'static ConfigDef {
    find_row_in(NODE_CONFIG_DEFS, name).expect("no node config has this name")
}

pub(crate) const fn find_row_in(
    mut rows: &'static [ConfigDef],
    name: &str,
) -> Option<&'static ConfigDef> {
    while let [row, rest @ ..] = rows {
        if is_same_text(row.name, name) {
            return Some(row);
        }
        rows = rest;
    }

    None
}

/// Compares two strings, which `==` cannot do in a constant.
const fn is_same_text(left: &str, right: &str) -> bool {
    if left.len() != right.len() {
        return false;
    }

    let mut index = 0;
    while index < left.len() {
        if left.as_bytes()[index] != right.as_bytes()[index] {
            return false;
        }
        index += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::{DynamicKey, Key, Text};

    #[test]
    #[should_panic(expected = "no node config has this name")]
    fn misspelled_name_is_rejected() {
        Key::<Text>::new("super.userz");
    }

    #[test]
    #[should_panic(expected = "not an integer")]
    fn wrong_type_is_rejected() {
        Key::<i64>::new("log.cleaner.enable");
    }

    #[test]
    #[should_panic(expected = "needs a `DynamicKey`")]
    fn static_key_of_a_dynamic_config_is_rejected() {
        DynamicKey::new("log.cleaner.threads");
        Key::<i64>::new("log.cleaner.threads");
    }
}
