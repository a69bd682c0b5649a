//! Recognizes the queries that read a system catalog or call a system function. No other query may reach `pgwire`'s
//! evaluator, which implements only as much of SQL as tools need to read the catalogs.

use crate::routing::Tokens;
use sql_planner::{ScriptToken, ScriptTokenKind};

/// The system functions whose names start with neither `pg_` nor `_pg_`.
const SYSTEM_FUNCTIONS: [&str; 18] = [
    "col_description",
    "current_database",
    "current_schema",
    "current_schemas",
    "current_setting",
    "format_type",
    "has_any_column_privilege",
    "has_database_privilege",
    "has_schema_privilege",
    "has_table_privilege",
    "obj_description",
    "parse_ident",
    "quote_ident",
    "set_config",
    "shobj_description",
    "to_regclass",
    "to_regtype",
    "version",
];

/// The system functions that are called without parentheses.
const SYSTEM_KEYWORDS: [&str; 6] = [
    "current_catalog",
    "current_role",
    "current_schema",
    "current_user",
    "session_user",
    "user",
];

/// The types of object identifiers. A cast to one of them looks up the catalogs.
const OID_TYPES: [&str; 5] = ["oid", "regclass", "regnamespace", "regproc", "regtype"];

/// The keywords that end a `FROM` clause, or start a query that has not reached its `FROM` clause.
const OUTSIDE_FROM: [&str; 7] = [
    "SELECT", "VALUES", "WHERE", "GROUP", "HAVING", "WINDOW", "ORDER",
];

/// Returns whether a statement is a query that reads a system catalog or calls a system function.
pub(super) fn is_system_query(tokens: &Tokens<'_>) -> bool {
    let all = tokens.rest();

    tokens.is_query()
        && (reads_system_table(tokens) || (0..all.len()).any(|at| is_system_call(all, at)))
}

/// Returns whether a `FROM` clause names a table of the system catalogs.
pub(super) fn reads_system_table(tokens: &Tokens<'_>) -> bool {
    let all = tokens.rest();
    // Whether the current token is in a `FROM` clause, and the same for each open parenthesis around it.
    let mut is_in_from = false;
    let mut enclosing_is_in_from = Vec::new();
    // Whether the previous token is one that the name of a table can follow.
    let mut expects_table = false;

    for (at, token) in all.iter().enumerate() {
        if expects_table && starts_with_system_table(&all[at..]) {
            return true;
        }

        if token.is("(") {
            enclosing_is_in_from.push(is_in_from);
            // In place of a table, a parenthesis can start a nested join, which continues the clause.
            is_in_from = expects_table;
        } else if token.is(")") {
            is_in_from = enclosing_is_in_from.pop().unwrap_or(false);
        } else if token.is("FROM") {
            // `IS DISTINCT FROM` is an operator.
            is_in_from = at == 0 || !all[at - 1].is("DISTINCT");
        } else if is_any(token, &OUTSIDE_FROM) {
            is_in_from = false;
        }

        let starts_from_item = is_in_from && is_any(token, &["FROM", "ONLY", ",", "("]);
        expects_table = starts_from_item || token.is("JOIN");
    }

    false
}

fn starts_with_system_table(tokens: &[ScriptToken<'_>]) -> bool {
    let Some(name) = tokens.first().and_then(name_of) else {
        return false;
    };

    let is_qualifier = tokens.get(1).is_some_and(|next| next.is("."));
    match name.as_str() {
        _ if !is_qualifier => pgwire::is_system_table(&name),
        "information_schema" => true,
        // A function in this schema, such as `generate_series`, need not be a system function.
        "pg_catalog" => !tokens.get(3).is_some_and(|next| next.is("(")),
        sql_batch::DATABASE => starts_with_system_table(&tokens[2..]),
        _ => false,
    }
}

/// Returns whether the token at the index `at` names a system function in a call, or a type of the catalogs in a cast.
fn is_system_call(tokens: &[ScriptToken<'_>], at: usize) -> bool {
    let Some(name) = name_of(&tokens[at]) else {
        return false;
    };
    let name = name.as_str();

    let before = match &tokens[..at] {
        [before @ .., schema, dot] if schema.is("pg_catalog") && dot.is(".") => before,
        before => before,
    };
    let follows = |choices: &[&str]| before.last().is_some_and(|last| is_any(last, choices));
    let precedes = |choices: &[&str]| tokens.get(at + 1).is_some_and(|next| is_any(next, choices));

    if name == "information_schema" {
        return precedes(&["."]);
    }
    if OID_TYPES.contains(&name) {
        let follows_cast_operator = follows(&[":"]);
        let is_cast_call = follows(&["AS"]) && precedes(&[")", "["]);
        return follows_cast_operator || is_cast_call;
    }
    // A name after AS is an alias or a type, even if a parenthesis follows.
    if follows(&["AS"]) {
        return false;
    }
    if precedes(&["("]) {
        return name.starts_with("pg_")
            || name.starts_with("_pg_")
            || SYSTEM_FUNCTIONS.contains(&name);
    }
    is_any(&tokens[at], &SYSTEM_KEYWORDS) && !follows(&["."])
}

fn is_any(token: &ScriptToken<'_>, choices: &[&str]) -> bool {
    choices.iter().any(|choice| token.is(choice))
}

fn name_of(token: &ScriptToken<'_>) -> Option<String> {
    matches!(
        token.kind,
        ScriptTokenKind::Word | ScriptTokenKind::QuotedName
    )
    .then(|| token.unquoted().to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::{Tokens, is_system_query, reads_system_table};

    #[test]
    fn names_of_aliases_and_columns_do_not_make_a_system_query() {
        for text in [
            "SELECT 1/0",
            "SELECT upper('a')",
            "SELECT 1/0 AS version, 2 AS user, 3 AS oid, 4 AS has_rows, 5 pg_x",
            "SELECT pg_catalog.upper('a'), '1'::pg_catalog.int4",
            "SELECT * FROM pg_catalog.generate_series(1, 2)",
            "SELECT id, pg_type, r.user FROM rides r WHERE area = 'pg_class' ORDER BY id, pg_type",
            "SELECT 1 FROM rides JOIN areas USING (id, pg_type)",
            "SELECT 1 FROM public.pg_type WHERE a IS DISTINCT FROM pg_class",
        ] {
            assert!(!is_system_query(&Tokens::new(text)), "{text}");
        }
    }

    #[test]
    fn system_functions_and_oid_casts_make_a_system_query() {
        for text in [
            "select pg_catalog.version()",
            "SELECT current_user",
            "SELECT * FROM current_schema()",
            "SELECT 'rides'::pg_catalog.regclass",
            "SELECT CAST('rides' AS regclass)",
            "SELECT 'a'::information_schema.sql_identifier",
        ] {
            let tokens = Tokens::new(text);
            assert!(is_system_query(&tokens), "{text}");
            assert!(!reads_system_table(&tokens), "{text}");
        }
    }

    #[test]
    fn system_tables_are_found_anywhere_in_from() {
        for text in [
            "SELECT 1 FROM rides JOIN pg_catalog.pg_class ON true",
            "SELECT 1 FROM a JOIN b ON f(x, y), pg_class",
            "SELECT 1 FROM ((pg_class JOIN a ON true))",
            "SELECT (SELECT 1 FROM \"thalweg\".information_schema.tables)",
        ] {
            assert!(reads_system_table(&Tokens::new(text)), "{text}");
        }
    }
}
