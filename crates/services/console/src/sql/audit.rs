//! Records the SQL statements that can change the cluster, because the brokers see only the SQL server's requests.
//!
//! An entry has a statement's kind and object. The rest is omitted, because literals and comments can hold secrets.

use super::comments::skip_comments;
use crate::caller::Caller;
use authorizer::{Operation, Resource};
use regex::Regex;
use schema_registry::AuthzDecision;
use std::sync::LazyLock;

pub(crate) const API: &str = "SubmitSqlStatement";
const UNKNOWN_STATEMENT: &str = "OTHER";
const VERBS: &str =
    "ALTER ASSERT COPY CREATE DELETE DROP INSERT PAUSE REFRESH RESUME TERMINATE UPDATE";
/// The words that can stand between a statement's verb and its object.
const QUALIFIERS: &str = "CONNECTOR EXISTS FROM IF INTO MATERIALIZED NOT OR QUERY REPLACE SINK SOURCE STREAM TABLE TOPIC TYPE VIEW";
/// The words after the object of a DROP that widen its effect.
const DROP_OPTIONS: &str = "CASCADE DELETE TOPIC";
const MAX_WORDS: usize = 10;
const MAX_NAME_CHARS: usize = 255;

/// Matches a leading keyword, or a name whose parts may be quoted or have variable references.
static WORD: LazyLock<Regex> = LazyLock::new(|| {
    let part = r#"(?:(?:[A-Za-z0-9_]|\$\{[A-Za-z0-9_]+\})+|(?:`[^`\n]*`)+|(?:"[^"\n]*")+)"#;
    Regex::new(&format!(r"^{part}(?:\.{part})*")).expect("the pattern is valid")
});

/// A statement that can change the cluster, and the user who has sent it.
pub(super) struct AuditedStatement {
    caller: Caller,
    kind_and_object: String,
}

#[derive(Clone, Copy)]
pub(super) enum Decision {
    Submitted,
    /// Holds the reason.
    RejectedByConsole(&'static str),
    /// Follows [`Decision::Submitted`].
    DeniedByServer,
}

impl AuditedStatement {
    pub(super) fn new(caller: Caller, sql: &str) -> AuditedStatement {
        AuditedStatement {
            caller,
            kind_and_object: kind_and_object(sql),
        }
    }

    /// Logs a decision about the statement, and reports it to the node's audit log if there is one.
    pub(super) fn record(&self, decision: Decision) {
        let (is_allowed, reason) = match decision {
            Decision::Submitted => (true, "passed to the SQL server, which can still reject it"),
            Decision::RejectedByConsole(reason) => (false, reason),
            // The server's message is omitted, because it could quote the statement.
            Decision::DeniedByServer => (false, "the SQL server found a permission missing"),
        };

        let Caller { service, ctx, .. } = &self.caller;
        let client_ip = self.caller.client_ip;
        let statement = &self.kind_and_object;
        let principal = &ctx.user.to_string();
        let cluster = service.settings.cluster_name.as_deref();
        tracing::info!(
            principal, %client_ip, cluster, statement, api = API, allowed = is_allowed, reason, "SQL change requested"
        );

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
            reason,
        });
    }
}

/// Returns the statement that the resource of an audit entry stands for.
pub(crate) fn describe_resource(resource: &str) -> &str {
    match resource.strip_prefix("CLUSTER:sql/") {
        Some(UNKNOWN_STATEMENT) => "Unrecognized statement",
        Some(statement) => statement,
        None => resource,
    }
}

/// Returns a statement up to the name of its object, such as `CREATE TABLE prices`, or `OTHER` if its verb is
/// unknown. A DROP keeps its options.
fn kind_and_object(statement: &str) -> String {
    let Some((first_word, mut rest)) = next_word(statement) else {
        return UNKNOWN_STATEMENT.to_owned();
    };
    let Some(verb) = find_keyword(VERBS, first_word) else {
        return UNKNOWN_STATEMENT.to_owned();
    };

    let mut words = vec![verb.to_owned()];
    while words.len() < MAX_WORDS
        && let Some((word, after_word)) = next_word(rest)
    {
        rest = after_word;

        let Some(qualifier) = find_keyword(QUALIFIERS, word) else {
            let object_name = word.chars().take(MAX_NAME_CHARS).collect();
            words.push(object_name);
            break;
        };

        words.push(qualifier.to_owned());
    }

    while verb == "DROP"
        && words.len() < MAX_WORDS
        && let Some((word, after_word)) = next_word(rest)
        && let Some(option) = find_keyword(DROP_OPTIONS, word)
    {
        words.push(option.to_owned());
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
            (
                r#"drop view "public"."p""v" /* hunter2 */ cascade"#,
                r#"DROP VIEW "public"."p""v" CASCADE"#,
            ),
            ("DROP TABLE t delete topic;", "DROP TABLE t DELETE TOPIC"),
            ("refresh materialized view v", "REFRESH MATERIALIZED VIEW v"),
            ("TERMINATE CSAS_A_1;", "TERMINATE CSAS_A_1"),
            ("ALTER SYSTEM 'password'='hunter2'", "ALTER SYSTEM"),
            ("COPY (SELECT 'hunter2') TO 'f'", "COPY"),
            ("hunter2", "OTHER"),
        ] {
            assert_eq!(kind_and_object(statement), expected);
        }
    }
}
