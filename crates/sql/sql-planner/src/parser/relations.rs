//! Parses qualified names, `CREATE VIEW`, and the statements that drop or rename a relation.

use super::Parser;
use crate::ast::{DropRelation, RelationKind, Statement};
use crate::error::{Result, SqlError, coded_error_at, error_at};
use crate::names::{Identifier, fold_lowercase};
use crate::plain_view::{
    DECLARATION_VERSION, PlainView, PlainViewColumn, ViewDefinition, ViewInput,
};
use crate::script::scan_tokens;

/// Parses `CREATE [OR REPLACE] VIEW`, or returns `None` if `text` is another statement. The query is not tokenized,
/// because it is in PostgreSQL's dialect.
pub(crate) fn parse_create_view(text: &str) -> Result<Option<ViewDefinition>> {
    let or_replace = starts_with_words(text, &["CREATE", "OR", "REPLACE", "VIEW"]);
    if !or_replace && !starts_with_words(text, &["CREATE", "VIEW"]) {
        return Ok(None);
    }

    // The header ends with the first `AS`. The tokens that remain after it are the query.
    let mut tokens = scan_tokens(text).take_while(|token| !token.is(";"));
    let header_end = tokens
        .find(|token| token.is("AS"))
        .map_or(text.len(), |keyword| keyword.pos + keyword.text.len());

    let mut parser = Parser::new(&text[..header_end])?;
    let header = parser.parse_view_header();
    let (name, column_names) = header.map_err(|error| parser.with_supported_form(error, 0))?;

    let Some(first) = tokens.next() else {
        return Err(SqlError::syntax(header_end, "expected a query after AS"));
    };
    let last = tokens.last().unwrap_or(first);

    Ok(Some(ViewDefinition {
        name: name.text,
        position: name.position,
        or_replace,
        column_names,
        query: text[first.pos..last.pos + last.text.len()].to_owned(),
    }))
}

fn starts_with_words(text: &str, words: &[&str]) -> bool {
    let mut tokens = scan_tokens(text);
    words
        .iter()
        .all(|word| tokens.next().is_some_and(|token| token.is(word)))
}

impl Parser {
    /// Parses `[[thalweg.]public.]name`. Only PostgreSQL's dialect has qualified names, so in one of them `"rides"` is
    /// the same name as `rides`.
    pub(crate) fn parse_relation_name(&mut self, expected: &str) -> Result<Identifier> {
        let mut name = self.parse_name(expected)?;
        let mut qualifiers = Vec::new();
        while self.eat_symbol(".") {
            qualifiers.push(name);
            name = self.parse_name(expected)?;
        }

        let Some(first) = qualifiers.first() else {
            return Ok(name);
        };
        let written: Vec<String> = qualifiers
            .iter()
            .map(|part| fold_lowercase(&part.text))
            .collect();
        if written != ["PUBLIC"] && written != ["THALWEG", "PUBLIC"] {
            let message = format!(
                "schema {} does not exist; streams, tables and views are in the schema thalweg.public",
                written.join(".").to_lowercase()
            );
            return coded_error_at("3F000", first.position, message);
        }

        name.text = fold_lowercase(&name.text);
        Ok(name)
    }

    /// Parses everything up to the query of `CREATE VIEW`. Returns the name of the view and those of its columns.
    fn parse_view_header(&mut self) -> Result<(Identifier, Vec<String>)> {
        self.expect_word("CREATE")?;
        self.eat_words(&["OR", "REPLACE"]);
        self.expect_word("VIEW")?;
        let name = self.parse_relation_name("a view name")?;

        let mut column_names = Vec::new();
        if self.next_is_symbol("(") {
            column_names = self
                .parse_parenthesized_list(|parser| Ok(parser.parse_name("a column name")?.text))?;
        }

        self.expect_word("AS")?;
        Ok((name, column_names))
    }

    /// Parses the result of [`PlainView::to_create_statement`], after `CREATE STORED VIEW`.
    pub(super) fn parse_stored_view(&mut self) -> Result<Statement> {
        self.expect_word("VERSION")?;
        let position = self.token_pos();
        let version = self.expect_integer()?;
        if version != DECLARATION_VERSION {
            let message =
                format!("the view is stored in format {version}, which this version cannot read");
            return error_at(position, message);
        }

        let name = self.parse_name("a view name")?.text;
        let columns = self.parse_parenthesized_list(Parser::parse_stored_column)?;

        self.expect_word("READS")?;
        let inputs = self.parse_parenthesized_list(Parser::parse_stored_input)?;

        self.expect_word("AS")?;
        let query = self.expect_string("a query")?;

        Ok(Statement::RestoreView(PlainView {
            name,
            columns,
            inputs,
            query,
        }))
    }

    fn parse_stored_column(&mut self) -> Result<PlainViewColumn> {
        let name = self.parse_name("a column name")?.text;
        let type_name = self.expect_string("a type")?;

        Ok(PlainViewColumn { name, type_name })
    }

    fn parse_stored_input(&mut self) -> Result<ViewInput> {
        let name = self.parse_name("a name")?.text;
        self.expect_word("AS")?;
        let written_name = self.parse_name("a name")?.text;
        self.expect_word("COLUMNS")?;
        let column_count = self.expect_integer()? as usize;

        Ok(ViewInput {
            written_name,
            name,
            column_count,
        })
    }

    fn parse_relation_kind(&mut self) -> Result<RelationKind> {
        if self.eat_word("STREAM") {
            Ok(RelationKind::Stream)
        } else if self.eat_word("TABLE") {
            Ok(RelationKind::Table)
        } else if self.eat_word("VIEW") {
            Ok(RelationKind::View)
        } else if self.eat_words(&["MATERIALIZED", "VIEW"]) {
            Ok(RelationKind::MaterializedView)
        } else {
            self.expected_token_error("STREAM, TABLE, VIEW or MATERIALIZED VIEW")
        }
    }

    /// Parses the rest of a statement after `DROP`.
    pub(super) fn parse_drop_relation(&mut self) -> Result<Statement> {
        let kind = self.parse_relation_kind()?;
        let if_exists = self.eat_words(&["IF", "EXISTS"]);
        let name = self.parse_relation_name("a name")?;

        let delete_topic = kind != RelationKind::View && self.eat_words(&["DELETE", "TOPIC"]);
        let cascades = !self.eat_word("RESTRICT") && self.eat_word("CASCADE");

        Ok(Statement::Drop(DropRelation {
            name,
            kind,
            if_exists,
            delete_topic,
            cascades,
        }))
    }

    /// Parses the rest of a statement after `ALTER`.
    pub(super) fn parse_alter(&mut self) -> Result<Statement> {
        let kind = self.parse_relation_kind()?;
        let name = self.parse_relation_name("a name")?;

        if self.eat_words(&["RENAME", "TO"]) {
            return Ok(Statement::Rename {
                name,
                kind,
                new_name: self.parse_name("the new name")?,
            });
        }
        if matches!(kind, RelationKind::View | RelationKind::MaterializedView) {
            return self.expected_token_error("RENAME TO");
        }

        let mut columns = Vec::new();
        while columns.is_empty() || self.eat_symbol(",") {
            self.expect_word("ADD")?;
            self.eat_word("COLUMN");
            columns.push(self.parse_column_definition()?);
        }

        Ok(Statement::Alter {
            name,
            is_table: kind == RelationKind::Table,
            columns,
        })
    }
}
