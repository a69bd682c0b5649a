//! Sets of JSON types.

use serde_json::Value as Json;

/// A set of JSON types. Integers and other numbers count as two types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Types(u8);

/// The values of the `type` keyword. `number` precedes `integer`, which it includes.
const NAMES: [(&str, Types); 7] = [
    ("null", Types::NULL),
    ("boolean", Types::BOOLEAN),
    ("number", Types::NUMBER),
    ("integer", Types::INTEGER),
    ("string", Types::STRING),
    ("array", Types::ARRAY),
    ("object", Types::OBJECT),
];

impl Types {
    pub(super) const NONE: Types = Types(0);
    pub(super) const NULL: Types = Types(1);
    pub(super) const BOOLEAN: Types = Types(1 << 1);
    pub(super) const INTEGER: Types = Types(1 << 2);
    pub(super) const FRACTION: Types = Types(1 << 3);
    pub(super) const NUMBER: Types = Types::INTEGER.or(Types::FRACTION);
    pub(super) const STRING: Types = Types(1 << 4);
    pub(super) const ARRAY: Types = Types(1 << 5);
    pub(super) const OBJECT: Types = Types(1 << 6);
    pub(super) const ALL: Types = Types((1 << 7) - 1);

    /// Parses the value of a `type` keyword. Returns `None` if it has an unknown name.
    pub(super) fn parse(value: &Json) -> Option<Types> {
        let names = match value {
            Json::Array(names) => names.as_slice(),
            name => std::slice::from_ref(name),
        };

        let mut types = Types::NONE;
        for name in names {
            let (_, named) = NAMES.iter().find(|(known, _)| name == known)?;
            types = types.or(*named);
        }
        Some(types)
    }

    pub(super) fn of(value: &Json) -> Types {
        match value {
            Json::Null => Types::NULL,
            Json::Bool(_) => Types::BOOLEAN,
            Json::Number(_) if value.as_f64().is_some_and(|number| number.fract() == 0.0) => {
                Types::INTEGER
            }
            Json::Number(_) => Types::FRACTION,
            Json::String(_) => Types::STRING,
            Json::Array(_) => Types::ARRAY,
            Json::Object(_) => Types::OBJECT,
        }
    }

    /// Returns the value of a `type` keyword for a set that `parse` has returned.
    pub(super) fn to_json(self) -> Json {
        let mut remaining = self;
        let mut names = Vec::new();

        for (name, types) in NAMES {
            if remaining.contains(types) {
                remaining = remaining.without(types);
                names.push(name);
            }
        }
        Json::from(names)
    }

    pub(super) const fn or(self, other: Types) -> Types {
        Types(self.0 | other.0)
    }

    pub(super) fn and(self, other: Types) -> Types {
        Types(self.0 & other.0)
    }

    pub(super) fn without(self, other: Types) -> Types {
        Types(self.0 & !other.0)
    }

    pub(super) fn contains(self, other: Types) -> bool {
        other.without(self) == Types::NONE
    }

    pub(super) fn overlaps(self, other: Types) -> bool {
        self.and(other) != Types::NONE
    }

    /// Returns one set for each type in this one.
    pub(super) fn each(self) -> impl Iterator<Item = Types> {
        (0..u8::BITS)
            .map(|bit| Types(1 << bit))
            .filter(move |one| self.contains(*one))
    }
}
