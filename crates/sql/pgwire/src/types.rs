//! Postgres types and their OIDs.

/// A type, identified by its OID in `pg_type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PgType(pub u32);

macro_rules! kinds {
    ($($name:ident $oid:literal $what:literal,)*) => {
        impl PgType {
            $(#[doc = $what] pub const $name: PgType = PgType($oid);)*
        }
    };
}

kinds! {
    BOOL 16 "`boolean`",
    BYTEA 17 "`bytea`",
    CHAR 18 "`\"char\"`, one byte",
    NAME 19 "`name`",
    INT8 20 "`bigint`",
    INT2 21 "`smallint`",
    INT2VECTOR 22 "`int2vector`",
    INT4 23 "`integer`",
    REGPROC 24 "`regproc`",
    TEXT 25 "`text`",
    OID 26 "`oid`",
    XID 28 "`xid`",
    OIDVECTOR 30 "`oidvector`",
    JSON 114 "`json`",
    NODE_TREE 194 "`pg_node_tree`",
    FLOAT4 700 "`real`",
    FLOAT8 701 "`double precision`",
    UNKNOWN 705 "A string literal whose type is not yet known",
    VARCHAR 1043 "`character varying`",
    DATE 1082 "`date`",
    TIME 1083 "`time`",
    TIMESTAMP 1114 "`timestamp`",
    TIMESTAMPTZ 1184 "`timestamp with time zone`",
    INTERVAL 1186 "`interval`",
    NUMERIC 1700 "`numeric`",
    REGCLASS 2205 "`regclass`",
    REGTYPE 2206 "`regtype`",
    RECORD 2249 "`record`",
    VOID 2278 "`void`",
    REGNAMESPACE 4089 "`regnamespace`",
}

/// A type's OID, name, size, array type OID, category and display name.
pub(crate) type TypeInfo = (u32, &'static str, i16, u32, char, &'static str);

pub(crate) const ALL_TYPES: &[TypeInfo] = &[
    (16, "bool", 1, 1000, 'B', "boolean"),
    (17, "bytea", -1, 1001, 'U', "bytea"),
    (18, "char", 1, 1002, 'Z', "\"char\""),
    (19, "name", 64, 1003, 'S', "name"),
    (20, "int8", 8, 1016, 'N', "bigint"),
    (21, "int2", 2, 1005, 'N', "smallint"),
    (22, "int2vector", -1, 1006, 'A', "int2vector"),
    (23, "int4", 4, 1007, 'N', "integer"),
    (24, "regproc", 4, 1008, 'N', "regproc"),
    (25, "text", -1, 1009, 'S', "text"),
    (26, "oid", 4, 1028, 'N', "oid"),
    (28, "xid", 4, 1011, 'U', "xid"),
    (30, "oidvector", -1, 1013, 'A', "oidvector"),
    (114, "json", -1, 199, 'U', "json"),
    (194, "pg_node_tree", -1, 0, 'Z', "pg_node_tree"),
    (700, "float4", 4, 1021, 'N', "real"),
    (701, "float8", 8, 1022, 'N', "double precision"),
    (705, "unknown", -2, 0, 'X', "unknown"),
    (1033, "aclitem", 16, 1034, 'U', "aclitem"),
    (1042, "bpchar", -1, 1014, 'S', "character"),
    (1043, "varchar", -1, 1015, 'S', "character varying"),
    (1082, "date", 4, 1182, 'D', "date"),
    (1083, "time", 8, 1183, 'D', "time without time zone"),
    (
        1114,
        "timestamp",
        8,
        1115,
        'D',
        "timestamp without time zone",
    ),
    (
        1184,
        "timestamptz",
        8,
        1185,
        'D',
        "timestamp with time zone",
    ),
    (1186, "interval", 16, 1187, 'T', "interval"),
    (1700, "numeric", -1, 1231, 'N', "numeric"),
    (2205, "regclass", 4, 2210, 'N', "regclass"),
    (2206, "regtype", 4, 2211, 'N', "regtype"),
    (2249, "record", -1, 2287, 'P', "record"),
    (2277, "anyarray", -1, 0, 'P', "anyarray"),
    (2278, "void", 4, 0, 'P', "void"),
    (2950, "uuid", 16, 2951, 'U', "uuid"),
    (3802, "jsonb", -1, 3807, 'U', "jsonb"),
    (4089, "regnamespace", 4, 4090, 'N', "regnamespace"),
];

/// `text[]`, which stands in for the array type of a type that has none.
const TEXT_ARRAY: PgType = PgType(1009);

impl PgType {
    pub(crate) fn type_info(self) -> Option<&'static TypeInfo> {
        ALL_TYPES.iter().find(|(oid, ..)| *oid == self.0)
    }

    /// Returns the type's name in `pg_type`, such as `int4`.
    pub(crate) fn catalog_name(self) -> Option<&'static str> {
        self.type_info().map(|(_, name, ..)| *name)
    }

    /// Returns the binary size in bytes, or -1 for a variable-length type.
    pub(crate) fn size(self) -> i16 {
        self.type_info().map_or(-1, |(_, _, size, ..)| *size)
    }

    /// Returns the array type whose elements have this type.
    #[must_use]
    pub fn array_type(self) -> PgType {
        match self.type_info() {
            Some(&(_, _, _, array_oid, ..)) if array_oid != 0 => PgType(array_oid),
            _ => TEXT_ARRAY,
        }
    }

    /// Returns the element type of an array type.
    pub(crate) fn element_type(self) -> Option<PgType> {
        match self {
            PgType::INT2VECTOR => Some(PgType::INT2),
            PgType::OIDVECTOR => Some(PgType::OID),
            PgType(0) => None,
            PgType(oid) => ALL_TYPES
                .iter()
                .find(|(_, _, _, array_oid, ..)| *array_oid == oid)
                .map(|(element_oid, ..)| PgType(*element_oid)),
        }
    }

    /// Looks up a type by its `pg_type` name or its SQL name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<PgType> {
        let name = match name {
            "int" | "serial" => "int4",
            "bigserial" => "int8",
            "float" => "float8",
            "decimal" => "numeric",
            "string" => "text",
            "regprocedure" => "regproc",
            // These are the domain types that Postgres defines in `information_schema`.
            "cardinal_number" => return Some(PgType::INT4),
            "sql_identifier" | "character_data" | "yes_or_no" | "time_stamp" => {
                return Some(PgType::NAME);
            }
            other => other,
        };

        if let Some(element_name) = name.strip_suffix("[]").or_else(|| name.strip_prefix('_')) {
            return PgType::from_name(element_name).map(PgType::array_type);
        }

        ALL_TYPES
            .iter()
            .find(|(_, catalog_name, .., display_name)| {
                *catalog_name == name || *display_name == name
            })
            .map(|(oid, ..)| PgType(*oid))
    }

    /// Returns the display name.
    #[must_use]
    pub fn name(self) -> String {
        match (self.type_info(), self.element_type()) {
            (Some((.., display_name)), _) => (*display_name).to_owned(),
            (None, Some(item)) => format!("{}[]", item.name()),
            (None, None) => "???".to_owned(),
        }
    }

    /// Returns this type, or `text` if it is not known.
    pub(crate) fn or_text(self) -> PgType {
        if self == PgType::UNKNOWN {
            PgType::TEXT
        } else {
            self
        }
    }

    /// Returns the first of `types` that is known, or `text` if none is.
    pub(crate) fn first_known(mut types: impl Iterator<Item = PgType>) -> PgType {
        types
            .find(|ty| *ty != PgType::UNKNOWN)
            .unwrap_or(PgType::TEXT)
    }

    /// Returns whether this is `int2vector` or `oidvector`.
    pub(crate) fn is_vector(self) -> bool {
        matches!(self, PgType::INT2VECTOR | PgType::OIDVECTOR)
    }

    /// Returns the subscript of the first element. Postgres indexes vectors from 0, and arrays from 1.
    pub(crate) fn first_subscript(self) -> i64 {
        if self.is_vector() { 0 } else { 1 }
    }

    pub(crate) fn is_text(self) -> bool {
        matches!(
            self,
            PgType::TEXT
                | PgType::NAME
                | PgType::VARCHAR
                | PgType::CHAR
                | PgType::UNKNOWN
                | PgType(1042)
        )
    }

    pub(crate) fn is_number(self) -> bool {
        matches!(
            self,
            PgType::INT2
                | PgType::INT4
                | PgType::INT8
                | PgType::OID
                | PgType::FLOAT4
                | PgType::FLOAT8
                | PgType::NUMERIC
                | PgType::XID
        )
    }

    /// Returns whether this is an OID alias type, such as `regclass`.
    pub(crate) fn is_oid_alias(self) -> bool {
        matches!(
            self,
            PgType::REGCLASS | PgType::REGTYPE | PgType::REGPROC | PgType::REGNAMESPACE
        )
    }
}
