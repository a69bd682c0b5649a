//! The data model of a message schema.

/// An inclusive range of versions; open ranges end at [`Versions::UNBOUNDED_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Versions {
    pub(super) low: i16,
    pub(super) high: i16,
}

impl Versions {
    pub(super) const UNBOUNDED_MAX: i16 = i16::MAX;
    pub(super) const EMPTY: Versions = Versions { low: 1, high: 0 };

    pub(super) fn is_empty(self) -> bool {
        self.low > self.high
    }

    pub(super) fn intersect(self, other: Versions) -> Versions {
        Versions {
            low: self.low.max(other.low),
            high: self.high.min(other.high),
        }
    }

    /// Returns whether this range contains every version of `other`.
    pub(super) fn covers(self, other: Versions) -> bool {
        other.is_empty() || (self.low <= other.low && other.high <= self.high)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Type {
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    Uint16,
    Uint32,
    Float64,
    Uuid,
    String,
    Bytes,
    Records,
    Struct(String),
    Array(Box<Type>),
}

#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) kind: Type,
    pub(super) versions: Versions,
    pub(super) nullable_versions: Versions,
    /// Tag and the versions in which the field is tagged.
    pub(super) tag: Option<(u32, Versions)>,
    pub(super) default: Option<String>,
    pub(super) ignorable: bool,
    pub(super) never_compact: bool,
}

impl Field {
    /// Returns whether the field is generated as an `Option`, because it is nullable in some version.
    pub(super) fn is_option(&self) -> bool {
        !self.nullable_versions.is_empty() && self.kind != Type::Records
    }
}

#[derive(Clone, Debug)]
pub(super) struct Struct {
    pub(super) name: String,
    pub(super) versions: Versions,
    pub(super) fields: Vec<Field>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    Request,
    Response,
    Metadata,
    RemoteLog,
    CoordinatorKey,
    CoordinatorValue,
    Header,
    Data,
}

#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) kind: MessageKind,
    pub(super) name: String,
    /// The message's numeric ID: the API key of a request or response, the ID of a metadata record, or the type of a
    /// coordinator record.
    pub(super) key: Option<i16>,
    pub(super) versions: Versions,
    pub(super) flexible: Versions,
    pub(super) is_unstable: bool,
    pub(super) served_by_broker: bool,
    pub(super) served_by_controller: bool,
    pub(super) forwardable: bool,
    pub(super) cluster_action: bool,
    /// The structs of this message. The first is the message itself, followed by the structs that it uses.
    pub(super) structs: Vec<Struct>,
}

impl Message {
    /// Returns whether this is one of Thalweg's own messages, which Kafka does not have.
    pub(super) fn is_extension(&self) -> bool {
        self.key.is_some_and(|key| key >= FIRST_EXTENSION_KEY)
    }

    pub(super) fn find_struct(&self, name: &str) -> &Struct {
        self.structs
            .iter()
            .find(|s| s.name == name)
            .unwrap_or_else(|| panic!("{}: no structure {name}", self.name))
    }

    /// Returns whether a decoded value of this type borrows from the input buffer.
    pub(super) fn type_borrows_input(&self, kind: &Type) -> bool {
        match kind {
            Type::String | Type::Bytes | Type::Records => true,
            Type::Struct(name) => self
                .find_struct(name)
                .fields
                .iter()
                .any(|field| self.type_borrows_input(&field.kind)),
            Type::Array(element) => self.type_borrows_input(element),
            _ => false,
        }
    }

    /// Returns whether the named struct, once decoded, borrows from the input buffer.
    pub(super) fn struct_borrows_input(&self, name: &str) -> bool {
        self.type_borrows_input(&Type::Struct(name.to_owned()))
    }
}

/// The lowest API key in `wire-protocol/thalweg.txt`.
pub(super) const FIRST_EXTENSION_KEY: i16 = 20_000;
