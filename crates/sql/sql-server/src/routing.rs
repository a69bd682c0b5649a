//! Recognizes the kind of a statement from its tokens, without parsing it.

use crate::error::Error;
use sql_planner::{ScriptToken, ScriptTokenKind, scan_tokens};

/// The tokens of one statement, without the final semicolon, with a read position.
#[derive(Clone)]
pub(crate) struct Tokens<'a> {
    text: &'a str,
    all: Vec<ScriptToken<'a>>,
    next: usize,
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(text: &'a str) -> Tokens<'a> {
        let mut all: Vec<ScriptToken<'a>> = scan_tokens(text)
            .skip_while(|token| token.is(";"))
            .collect();
        while all.last().is_some_and(|token| token.is(";")) {
            all.pop();
        }
        Tokens { text, all, next: 0 }
    }

    /// Returns the tokens that have not been read.
    pub(crate) fn rest(&self) -> &[ScriptToken<'a>] {
        &self.all[self.next..]
    }

    /// Returns the text from the first to the last of `tokens`.
    pub(crate) fn text_of(&self, tokens: &[ScriptToken<'a>]) -> &'a str {
        let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else {
            return "";
        };
        &self.text[first.pos..last.pos + last.text.len()]
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.next == self.all.len()
    }

    pub(crate) fn advance(&mut self) -> Option<ScriptToken<'a>> {
        let token = self.rest().first().copied()?;
        self.next += 1;
        Some(token)
    }

    /// Returns whether the next token is one of these words or symbols.
    pub(crate) fn next_is_any(&self, choices: &[&str]) -> bool {
        self.rest()
            .first()
            .is_some_and(|token| choices.iter().any(|choice| token.is(choice)))
    }

    /// Consumes the words and symbols of `phrase`, which are separated by spaces, if all of them come next.
    pub(crate) fn eat(&mut self, phrase: &str) -> bool {
        let rest = self.rest();
        let is_next = phrase
            .split(' ')
            .enumerate()
            .all(|(index, word)| rest.get(index).is_some_and(|token| token.is(word)));
        if is_next {
            self.next += phrase.split(' ').count();
        }
        is_next
    }

    /// Consumes the first of `phrases` that comes next.
    pub(crate) fn eat_any(&mut self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.eat(phrase))
    }

    /// Consumes the next token if it is of this kind, and returns its content.
    pub(crate) fn eat_kind(&mut self, kind: ScriptTokenKind) -> Option<String> {
        if self.rest().first()?.kind != kind {
            return None;
        }
        self.advance().map(|token| token.unquoted())
    }

    /// Consumes a name and returns it in PostgreSQL's spelling: in lowercase, unless it is quoted.
    pub(crate) fn eat_name(&mut self) -> Option<String> {
        match self.eat_kind(ScriptTokenKind::Word) {
            Some(word) => Some(word.to_lowercase()),
            None => self.eat_kind(ScriptTokenKind::QuotedName),
        }
    }

    /// Consumes `[[database.]schema.]name` and returns the name, or `None` on a syntax error. Fails if the database or
    /// the schema does not exist.
    pub(crate) fn eat_relation_name(&mut self) -> Result<Option<String>, Error> {
        let mut parts = Vec::new();
        loop {
            let Some(part) = self.eat_name() else {
                return Ok(None);
            };
            parts.push(part);
            if !self.eat(".") {
                break;
            }
        }

        let name = parts.pop();
        let qualifiers: Vec<&str> = parts.iter().map(String::as_str).collect();
        if ![sql_batch::DATABASE, "public"].ends_with(&qualifiers) {
            return Err(Error::query(
                "3F000",
                format!("schema {} does not exist", qualifiers.join(".")),
            ));
        }
        Ok(name)
    }

    /// Returns whether the unread tokens are those of `other`, apart from comments and white space.
    pub(crate) fn is_like(&self, other: &Tokens<'_>) -> bool {
        let own = self.rest().iter().map(|token| token.text);

        own.eq(other.rest().iter().map(|token| token.text))
    }

    /// Consumes a pair of parentheses and returns the text between them.
    pub(crate) fn eat_parenthesized(&mut self) -> Option<&'a str> {
        if !self.next_is_any(&["("]) {
            return None;
        }

        let mut depth = 0;
        let end = self.rest().iter().position(|token| {
            if token.is("(") {
                depth += 1;
            } else if token.is(")") {
                depth -= 1;
            }
            depth == 0
        })?;

        let inner = self.text_of(&self.rest()[1..end]);
        self.next += end + 1;
        Some(inner)
    }

    /// Returns whether the words and symbols of `phrase` appear anywhere in the unread tokens.
    pub(crate) fn contains(&self, phrase: &str) -> bool {
        let is_phrase = |run: &[ScriptToken<'_>]| {
            run.iter()
                .zip(phrase.split(' '))
                .all(|(token, word)| token.is(word))
        };
        self.rest()
            .windows(phrase.split(' ').count())
            .any(is_phrase)
    }

    /// Returns whether the statement is a query, bounded or continuous.
    pub(crate) fn is_query(&self) -> bool {
        self.next_is_any(&["SELECT", "WITH", "VALUES", "TABLE", "("])
    }

    /// Returns whether the statement is a query that ends, or the `EXPLAIN` of one.
    pub(crate) fn is_bounded_query(&self) -> bool {
        let mut query = self.clone();
        if query.eat("EXPLAIN") {
            while query.eat_any(&["ANALYZE", "VERBOSE"]) {}
        }
        query.is_query() && !query.contains("EMIT CHANGES") && !query.contains("EMIT FINAL")
    }

    /// Returns PostgreSQL's command tag for a statement that returns no rows.
    pub(crate) fn command_tag(&self) -> String {
        let words = self.rest().iter().map(|token| token.text.to_uppercase());
        let mut words = words.filter(|word| !["OR", "REPLACE", "SOURCE"].contains(&word.as_str()));
        let verb = words.next().unwrap_or_default();
        let object = words.next().unwrap_or_default();

        match (verb.as_str(), object.as_str()) {
            ("CREATE" | "DROP" | "ALTER" | "REFRESH", "MATERIALIZED") => {
                format!("{verb} MATERIALIZED VIEW")
            }
            ("CREATE" | "DROP" | "ALTER", _) => format!("{verb} {object}"),
            // `INSERT .. SELECT` starts a query, which has not inserted anything yet.
            ("INSERT", _) => "INSERT 0 0".to_owned(),
            _ => verb.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Tokens;

    #[test]
    fn only_queries_that_end_are_bounded() {
        for (text, expected) in [
            ("/* a */ select \"x\" FROM t;", true),
            ("(VALUES (1))", true),
            ("EXPLAIN ANALYZE WITH q AS (SELECT 1) TABLE q", true),
            (
                "SELECT 'EMIT CHANGES', $$ EMIT CHANGES $$ -- EMIT CHANGES",
                true,
            ),
            ("SELECT * FROM t emit /* */ changes LIMIT 1", false),
            ("EXPLAIN SELECT * FROM t EMIT FINAL", false),
            ("EXPLAIN CREATE TABLE t AS SELECT 1", false),
            ("EXPLAIN CTAS_T_1", false),
            ("INSERT INTO t SELECT * FROM s", false),
        ] {
            assert_eq!(Tokens::new(text).is_bounded_query(), expected, "{text}");
        }
    }

    #[test]
    fn command_tags_name_the_object_type() {
        for (text, expected) in [
            ("create or replace source stream s", "CREATE STREAM"),
            ("DROP MATERIALIZED VIEW v", "DROP MATERIALIZED VIEW"),
            ("PAUSE ALL", "PAUSE"),
        ] {
            assert_eq!(Tokens::new(text).command_tag(), expected);
        }
    }
}
