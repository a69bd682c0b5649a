//! Records the SQL statements that can change the cluster, because the brokers see only the SQL server's requests.
//!
//! An entry has a statement's kind and object. The rest is omitted, because literals and comments can hold secrets.

use super::comments::skip_comments;
use crate::{ConsoleService, UserContext};
use authorizer::{Operation, Resource};
use regex::Regex;
use schema_registry::AuthzDecision;
use std::net::IpAddr;
use std::sync::LazyLock;

const API: &str = "SubmitSqlStatement";
const VERBS: &str = "ALTER ASSERT COPY CREATE DELETE DROP INSERT PAUSE RESUME TERMINATE UPDATE";
/// The words that can stand between a statement's verb and its object.
const QUALIFIERS: &str = "CONNECTOR EXISTS FROM IF INTO MATERIALIZED NOT OR QUERY REPLACE SINK SOURCE STREAM TABLE TOPIC TYPE VIEW";
const MAX_WORDS: usize = 10;
const MAX_NAME_CHARS: usize = 255;

/// Matches a leading keyword, name, quoted name or variable reference.
static WORD: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"^(?:(?:[A-Za-z0-9_.]|\$\{[A-Za-z0-9_]+\})+|`[^`\n]*`|"[^"\n]*")"#)
        .expect("the pattern is valid")
});

/// Logs a statement, and reports it to the node's audit log if there is one. `is_allowed` says whether the console
/// passes the statement on. The SQL server records its own permission checks.
pub(super) fn record(
    service: &ConsoleService,
    ctx: &UserContext,
    client_ip: IpAddr,
    sql: &str,
    is_allowed: bool,
) {
    let statement = kind_and_object(sql);
    let principal = &ctx.user.to_string();
    let cluster = service.settings.cluster_name.as_deref();
    tracing::info!(principal, %client_ip, cluster, statement, api = API, allowed = is_allowed, "SQL change requested");

    let Some(audit) = &service.audit_callback else {
        return;
    };

    let operation = match statement.split(' ').next() {
        Some("CREATE") => Operation::Create,
        Some("DROP") => Operation::Delete,
        _ => Operation::Alter,
    };
    let resource = Resource {
        name: &format!("sql/{statement}"),
        ..Resource::CLUSTER
    };
    audit(&AuthzDecision {
        api: API,
        principal,
        client_ip,
        operation,
        resource,
        is_allowed,
    });
}

/// Returns a statement up to the name of its object, such as `DROP TABLE prices`, or `OTHER` if its verb is unknown.
fn kind_and_object(statement: &str) -> String {
    let Some((first_word, mut rest)) = next_word(statement) else {
        return "OTHER".to_owned();
    };
    let Some(verb) = find_keyword(VERBS, first_word) else {
        return "OTHER".to_owned();
    };

    let mut words = vec![verb.to_owned()];
    while words.len() < MAX_WORDS
        && let Some((word, after_word)) = next_word(rest)
    {
        let Some(qualifier) = find_keyword(QUALIFIERS, word) else {
            let object_name = word.chars().take(MAX_NAME_CHARS).collect();
            words.push(object_name);
            break;
        };

        words.push(qualifier.to_owned());
        rest = after_word;
    }
    words.join(" ")
}

/// Returns the first word after any leading comments, and the text that follows it.
fn next_word(text: &str) -> Option<(&str, &str)> {
    let text = skip_comments(text);
    let word = WORD.find(text)?;
    Some(text.split_at(word.end()))
}

/// Returns the one of the space-separated `keywords` that equals `word`, ignoring case.
fn find_keyword(keywords: &'static str, word: &str) -> Option<&'static str> {
    keywords
        .split(' ')
        .find(|keyword| keyword.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::kind_and_object;

    #[test]
    fn entry_names_the_kind_and_object_but_no_literal_or_comment() {
        for (statement, expected) in [
            (
                "create or replace stream s with (password='hunter2')",
                "CREATE OR REPLACE STREAM s",
            ),
            (
                "-- hunter2\nDROP /* hunter2 */ TABLE IF EXISTS `a b`;",
                "DROP TABLE IF EXISTS `a b`",
            ),
            (
                "INSERT INTO t_${n} VALUES ('hunter2', 1234)",
                "INSERT INTO t_${n}",
            ),
            ("TERMINATE CSAS_A_1;", "TERMINATE CSAS_A_1"),
            ("ALTER SYSTEM 'password'='hunter2'", "ALTER SYSTEM"),
            ("COPY (SELECT 'hunter2') TO 'f'", "COPY"),
            ("hunter2", "OTHER"),
        ] {
            assert_eq!(kind_and_object(statement), expected);
        }
    }
}
