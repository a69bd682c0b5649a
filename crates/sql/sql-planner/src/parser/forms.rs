//! The supported form of each statement, which is appended to its syntax errors.

/// Each entry holds the first words of a statement and its form. The first entry that matches applies.
const FORMS: [(&[&str], &str); 13] = [
    (&["CREATE", "MATERIALIZED"], VIEW),
    (&["CREATE", "OR", "REPLACE", "MATERIALIZED"], VIEW),
    (&["CREATE", "VIEW"], PLAIN_VIEW),
    (&["CREATE", "OR", "REPLACE", "VIEW"], PLAIN_VIEW),
    (
        &["CREATE", "TYPE"],
        "CREATE TYPE [IF NOT EXISTS] name AS type",
    ),
    (
        &["CREATE"],
        "CREATE [OR REPLACE] {STREAM | TABLE} [IF NOT EXISTS] name [(column type [[PRIMARY] KEY], ..)] \
         [WITH (option = 'value', ..)] [AS SELECT ..]",
    ),
    (
        &["DROP"],
        "DROP {STREAM | TABLE | [MATERIALIZED] VIEW | TYPE} [IF EXISTS] name [DELETE TOPIC] [CASCADE | RESTRICT]",
    ),
    (
        &["ALTER"],
        "ALTER {STREAM | TABLE} name ADD [COLUMN] column type, .., or \
         ALTER {STREAM | TABLE | [MATERIALIZED] VIEW} name RENAME TO name",
    ),
    (
        &["INSERT"],
        "INSERT INTO name {[(column, ..)] VALUES (value, ..), .. | SELECT ..}",
    ),
    (&["WITH"], "WITH name AS (SELECT ..), .. SELECT .."),
    (&["SET"], "SET 'name' = 'value'"),
    (&["DEFINE"], "DEFINE name = 'value'"),
    (&["PRINT"], "PRINT topic [FROM BEGINNING] [LIMIT n]"),
];

const VIEW: &str =
    "CREATE MATERIALIZED VIEW [IF NOT EXISTS] name [WITH (option = 'value', ..)] AS SELECT ..";

const PLAIN_VIEW: &str = "CREATE [OR REPLACE] VIEW name [(column, ..)] AS SELECT ..";

const SELECT: &str = "SELECT value [AS name], .. FROM source [[LEFT | RIGHT | FULL] JOIN source [WITHIN n unit] ON ..] \
                      [WINDOW ..] [WHERE ..] [GROUP BY ..] [HAVING ..] [EMIT CHANGES] [LIMIT n]";

/// Returns the form of a statement, or that of `SELECT` if the parser has reached a query. `starts_with` tests whether
/// the statement starts with the given words.
pub(super) fn supported_form(
    starts_with: impl Fn(&[&str]) -> bool,
    has_reached_query: bool,
) -> Option<&'static str> {
    if has_reached_query {
        return Some(SELECT);
    }
    FORMS
        .into_iter()
        .find(|&(words, _)| starts_with(words))
        .map(|(_, form)| form)
}
