//! SQL parser: shared helpers, and all statements except queries and expressions.

use crate::ast::{
    AssertStatement, ColumnDefinition, CreateHeader, DeclaredColumnRole, QueryControl, Select,
    Statement, WithOption,
};
use crate::error::{Result, SqlError, error_at};
use crate::lexer::{Token, TokenType, tokenize};
use crate::names::{Identifier, TypeName};
use std::time::Duration;

mod forms;
mod relations;
mod view_statement;

pub(crate) use relations::parse_create_view;
pub(crate) use view_statement::ViewStatement;

/// Reserved words, which must be quoted to be used as identifiers.
const RESERVED_WORDS: &[&str] = &[
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP",
    "HAVING",
    "ORDER",
    "LIMIT",
    "EMIT",
    "JOIN",
    "ON",
    "AS",
    "AND",
    "OR",
    "NOT",
    "IN",
    "LIKE",
    "BETWEEN",
    "CASE",
    "WHEN",
    "THEN",
    "ELSE",
    "END",
    "CAST",
    "CREATE",
    "WITH",
    "INNER",
    "LEFT",
    "RIGHT",
    "FULL",
    "OUTER",
    "CROSS",
    "WITHIN",
    "NULL",
    "TRUE",
    "FALSE",
    "IS",
    "INSERT",
    "VALUES",
    "DROP",
    "INTO",
    "BY",
    "UNION",
    "DISTINCT",
    "PARTITION",
    "WINDOW",
    "EXISTS",
    "TABLE",
    "STREAM",
];

/// Maximum nesting depth. Deeper statements are rejected to prevent stack overflow.
const MAX_DEPTH: u32 = 100;

pub(crate) struct Parser {
    tokens: Vec<Token>,
    next: usize,
    pub(crate) depth: u32,
    /// The height of the tallest subexpression parsed so far within the current expression.
    pub(crate) expr_tree_height: u32,
    /// The common table expressions (`WITH name AS (..)`) parsed so far. Each entry holds the name, the query, and the
    /// number of `SELECT`s in that query, including nested ones.
    pub(crate) ctes: Vec<(String, Select, usize)>,
    /// Number of queries parsed so far.
    pub(crate) queries: usize,
}

impl Parser {
    pub(crate) fn new(text: &str) -> Result<Parser> {
        Ok(Parser {
            tokens: tokenize(text)?,
            next: 0,
            depth: 0,
            expr_tree_height: 0,
            ctes: Vec::new(),
            queries: 0,
        })
    }

    /// Enters a recursive construct and checks the depth limit. The caller decrements `depth` on leaving it.
    pub(crate) fn enter_nested(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return error_at(
                self.token_pos(),
                "the statement is nested too deeply; split it into several columns or queries",
            );
        }

        Ok(())
    }

    /// Returns a canonical form of the input: its tokens without whitespace, comments or semicolons.
    pub(crate) fn canonical_text(&self) -> String {
        let tokens = self
            .tokens
            .iter()
            .filter(|token| !matches!(token.kind, TokenType::Symbol(";") | TokenType::End));
        tokens.map(|token| format!("{:?} ", token.kind)).collect()
    }

    pub(crate) fn peek(&self) -> &TokenType {
        &self.tokens[self.next].kind
    }

    pub(crate) fn peek_nth(&self, tokens: usize) -> &TokenType {
        &self.tokens[(self.next + tokens).min(self.tokens.len() - 1)].kind
    }

    pub(crate) fn token_pos(&self) -> usize {
        self.tokens[self.next].pos
    }

    pub(crate) fn advance(&mut self) -> TokenType {
        let kind = self.tokens[self.next].kind.clone();
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        kind
    }

    pub(crate) fn skip_tokens(&mut self, count: usize) {
        self.next = (self.next + count).min(self.tokens.len() - 1);
    }

    pub(crate) fn next_is_word(&self, word: &str) -> bool {
        matches!(self.peek(), TokenType::Word(found) if found == word)
    }

    pub(crate) fn nth_is_word(&self, tokens: usize, word: &str) -> bool {
        matches!(self.peek_nth(tokens), TokenType::Word(found) if found == word)
    }

    pub(crate) fn next_is_symbol(&self, symbol: &str) -> bool {
        matches!(self.peek(), TokenType::Symbol(found) if *found == symbol)
    }

    pub(crate) fn eat_word(&mut self, word: &str) -> bool {
        let is_next = self.next_is_word(word);
        if is_next {
            self.advance();
        }
        is_next
    }

    /// Consumes `words` if all of them come next, and otherwise nothing.
    pub(crate) fn eat_words(&mut self, words: &[&str]) -> bool {
        let are_next = words
            .iter()
            .enumerate()
            .all(|(index, word)| self.nth_is_word(index, word));
        if are_next {
            self.skip_tokens(words.len());
        }
        are_next
    }

    pub(crate) fn eat_symbol(&mut self, symbol: &str) -> bool {
        let is_next = self.next_is_symbol(symbol);
        if is_next {
            self.advance();
        }
        is_next
    }

    /// Returns a syntax error for the current token. `expected` describes what the parser expected to find instead.
    pub(crate) fn expected_token_error<T>(&self, expected: &str) -> Result<T> {
        let found = match self.peek() {
            TokenType::Word(word) => word.clone(),
            TokenType::QuotedIdentifier(name) => format!("`{name}`"),
            TokenType::Text(text) => format!("'{text}'"),
            TokenType::Integer(number) | TokenType::Decimal(number) | TokenType::Float(number) => {
                number.clone()
            }
            TokenType::Symbol(symbol) => (*symbol).to_owned(),
            TokenType::End => "the end of the input".to_owned(),
        };

        let problem = format!("expected {expected}, found {found}");
        Err(SqlError::syntax(self.token_pos(), &problem))
    }

    pub(crate) fn expect_word(&mut self, word: &str) -> Result<()> {
        if self.eat_word(word) {
            Ok(())
        } else {
            self.expected_token_error(word)
        }
    }

    pub(crate) fn expect_symbol(&mut self, symbol: &str) -> Result<()> {
        if self.eat_symbol(symbol) {
            Ok(())
        } else {
            self.expected_token_error(symbol)
        }
    }

    pub(crate) fn is_name(&self) -> bool {
        match self.peek() {
            TokenType::Word(word) => !RESERVED_WORDS.contains(&word.as_str()),
            TokenType::QuotedIdentifier(_) => true,
            _ => false,
        }
    }

    pub(crate) fn parse_name(&mut self, expected: &str) -> Result<Identifier> {
        let position = self.token_pos();
        if !self.is_name() {
            return match self.peek() {
                TokenType::Word(word) => error_at(
                    position,
                    format!("{word} is a keyword; write `{word}` to use it as a name"),
                ),
                _ => self.expected_token_error(expected),
            };
        }

        match self.advance() {
            TokenType::Word(text) | TokenType::QuotedIdentifier(text) => {
                Ok(Identifier { text, position })
            }
            _ => unreachable!("a name should be a word or a quoted identifier"),
        }
    }

    pub(crate) fn expect_string(&mut self, expected: &str) -> Result<String> {
        match self.peek() {
            TokenType::Text(text) => {
                let text = text.clone();
                self.advance();
                Ok(text)
            }
            _ => self.expected_token_error(&format!("{expected} in 'quotes'")),
        }
    }

    pub(crate) fn expect_integer(&mut self) -> Result<u64> {
        match self.peek() {
            TokenType::Integer(digits) => {
                let number = digits
                    .parse()
                    .map_err(|_| SqlError::new(self.token_pos(), "this number is too large"))?;
                self.advance();
                Ok(number)
            }
            _ => self.expected_token_error("an integer"),
        }
    }

    /// Parses a duration such as `10 SECONDS`.
    pub(crate) fn parse_duration(&mut self) -> Result<Duration> {
        let at = self.token_pos();
        let count = self.expect_integer()?;

        let unit_ms = match self.peek() {
            TokenType::Word(unit) => time_unit_ms(unit),
            _ => None,
        };
        let Some(unit_ms) = unit_ms else {
            return self
                .expected_token_error("a time unit such as SECONDS, MINUTES, HOURS or DAYS");
        };
        self.advance();

        match count.checked_mul(unit_ms) {
            Some(millis) if millis < i64::MAX as u64 => Ok(Duration::from_millis(millis)),
            _ => error_at(at, "this duration is too long"),
        }
    }

    /// Parses a comma-separated list in parentheses.
    pub(crate) fn parse_parenthesized_list<T>(
        &mut self,
        mut parse_item: impl FnMut(&mut Parser) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.expect_symbol("(")?;
        if self.eat_symbol(")") {
            return Ok(Vec::new());
        }

        let mut items = vec![parse_item(self)?];
        while self.eat_symbol(",") {
            items.push(parse_item(self)?);
        }
        self.expect_symbol(")")?;

        Ok(items)
    }

    /// Parses the next statement. Returns `None` at the end of the input.
    pub(crate) fn parse_next_statement(&mut self) -> Result<Option<Statement>> {
        if self.is_at_end() {
            return Ok(None);
        }

        let start = self.next;
        match self.parse_terminated_statement() {
            Ok(statement) => Ok(Some(statement)),
            Err(error) => Err(self.with_supported_form(error, start)),
        }
    }

    /// Parses a statement and its semicolon, which is optional at the end of the input.
    fn parse_terminated_statement(&mut self) -> Result<Statement> {
        let statement = self.parse_statement()?;
        if self.eat_symbol(";") || *self.peek() == TokenType::End {
            return Ok(statement);
        }

        self.expected_token_error("`;` or the end of the statement")
    }

    /// Appends the form of the statement whose first token has the index `start` to a syntax error.
    fn with_supported_form(&self, mut error: SqlError, start: usize) -> SqlError {
        if !error.is_syntax_error {
            return error;
        }

        let starts_with = |words: &[&str]| self.has_words_at(start, words);
        let has_reached_query =
            (start..self.next).any(|index| self.has_words_at(index, &["SELECT"]));
        if let Some(form) = forms::supported_form(starts_with, has_reached_query) {
            error.message = format!("{}. Supported form: {form}", error.message);
        }

        error
    }

    /// Returns whether the tokens from the index `start` on begin with `words`.
    fn has_words_at(&self, start: usize, words: &[&str]) -> bool {
        words.iter().enumerate().all(|(offset, word)| {
            let kind = self.tokens.get(start + offset).map(|token| &token.kind);
            matches!(kind, Some(TokenType::Word(found)) if found == word)
        })
    }

    /// Skips semicolons and returns whether the input is exhausted.
    pub(crate) fn is_at_end(&mut self) -> bool {
        while self.eat_symbol(";") {}
        *self.peek() == TokenType::End
    }

    fn parse_statement(&mut self) -> Result<Statement> {
        let position = self.token_pos();
        let TokenType::Word(first) = self.peek().clone() else {
            return self.expected_token_error("a statement");
        };

        let parse_rest: fn(&mut Parser) -> Result<Statement> = match first.as_str() {
            "SELECT" | "WITH" => return Ok(Statement::Select(Box::new(self.parse_query()?))),
            "CREATE" => Parser::parse_create,
            "INSERT" => Parser::parse_insert,
            "DROP" => Parser::parse_drop,
            "ALTER" => Parser::parse_alter,
            "SET" => Parser::parse_set,
            "UNSET" => Parser::parse_unset,
            "DEFINE" => Parser::parse_define,
            "UNDEFINE" => Parser::parse_undefine,
            "SHOW" | "LIST" => Parser::parse_show,
            "DESCRIBE" => Parser::parse_describe,
            "EXPLAIN" => Parser::parse_explain,
            "TERMINATE" => |parser| parser.parse_query_control(QueryControl::Terminate),
            "PAUSE" => |parser| parser.parse_query_control(QueryControl::Pause),
            "RESUME" => |parser| parser.parse_query_control(QueryControl::Resume),
            "PRINT" => Parser::parse_print,
            "ASSERT" => Parser::parse_assert,
            _ => {
                return error_at(
                    position,
                    format!("unknown statement {first}; expected SELECT, CREATE, INSERT, SHOW .."),
                );
            }
        };

        self.advance();
        parse_rest(self)
    }

    fn parse_set(&mut self) -> Result<Statement> {
        let name = self.expect_string("a setting name")?;
        self.expect_symbol("=")?;
        Ok(Statement::Set(name, self.expect_string("a setting value")?))
    }

    fn parse_unset(&mut self) -> Result<Statement> {
        Ok(Statement::Unset(self.expect_string("a setting name")?))
    }

    fn parse_define(&mut self) -> Result<Statement> {
        let name = self.parse_name("a variable name")?.text;
        self.expect_symbol("=")?;
        let value = self.expect_string("a setting value")?;
        Ok(Statement::Define(name, value))
    }

    fn parse_undefine(&mut self) -> Result<Statement> {
        let name = self.parse_name("a variable name")?.text;
        Ok(Statement::Undefine(name))
    }

    fn parse_show(&mut self) -> Result<Statement> {
        let position = self.token_pos();
        let TokenType::Word(text) = self.advance() else {
            return error_at(position, "expected SHOW STREAMS or SHOW TABLES");
        };
        self.eat_word("EXTENDED");

        Ok(Statement::Show {
            object_type: Identifier { text, position },
        })
    }

    fn parse_describe(&mut self) -> Result<Statement> {
        let is_function = self.eat_word("FUNCTION");
        let name = self.parse_relation_name("a stream or table name")?;
        self.eat_word("EXTENDED");

        Ok(Statement::Describe { name, is_function })
    }

    fn parse_explain(&mut self) -> Result<Statement> {
        if self.is_name() {
            return Ok(Statement::ExplainQuery(self.parse_name("a query ID")?));
        }

        self.enter_nested()?;
        Ok(Statement::Explain(Box::new(self.parse_statement()?)))
    }

    fn parse_query_control(&mut self, action: QueryControl) -> Result<Statement> {
        let query = if self.eat_word("ALL") {
            None
        } else {
            Some(self.parse_name("a query ID (see SHOW QUERIES) or ALL")?)
        };
        Ok(Statement::QueryControl(action, query))
    }

    fn parse_print(&mut self) -> Result<Statement> {
        let topic = match self.peek().clone() {
            TokenType::Text(text) => {
                let position = self.token_pos();
                self.advance();
                Identifier { text, position }
            }
            _ => self.parse_name("a topic name")?,
        };

        let from_beginning = self.eat_words(&["FROM", "BEGINNING"]);
        let limit = if self.eat_word("LIMIT") {
            Some(self.expect_integer()? as usize)
        } else {
            None
        };

        Ok(Statement::Print {
            topic,
            from_beginning,
            limit,
        })
    }

    /// Parses the rest of a statement after `CREATE`.
    fn parse_create(&mut self) -> Result<Statement> {
        if self.eat_words(&["STORED", "VIEW"]) {
            return self.parse_stored_view();
        }

        let or_replace = self.eat_words(&["OR", "REPLACE"]);
        if self.eat_word("TYPE") {
            return self.parse_create_type();
        }

        let read_only = self.eat_word("SOURCE");
        // The catalog stores a view as a declaration: `CREATE MATERIALIZED {STREAM | TABLE} name (columns) WITH (..)`.
        let is_view = self.eat_word("MATERIALIZED");
        let is_table = self.parse_is_table()?;
        let if_not_exists = self.eat_words(&["IF", "NOT", "EXISTS"]);
        let name = self.parse_relation_name("a name")?;

        let has_columns = self.next_is_symbol("(");
        let columns = if has_columns {
            self.parse_parenthesized_list(Parser::parse_column_definition)?
        } else {
            Vec::new()
        };
        let settings = self.parse_with_clause()?;
        let create = CreateHeader {
            name,
            is_table,
            or_replace,
            if_not_exists,
            read_only,
            is_view,
            settings,
        };

        if !is_view && self.eat_word("AS") {
            return self.parse_create_as(create, has_columns);
        }
        Ok(Statement::CreateSource(create, columns))
    }

    /// Parses the query of `CREATE .. AS`. Fails if the statement has a column list or the keyword `SOURCE`.
    fn parse_create_as(&mut self, create: CreateHeader, has_columns: bool) -> Result<Statement> {
        if has_columns {
            return error_at(
                create.name.position,
                "CREATE .. AS SELECT takes its columns from the query; remove the column list",
            );
        }
        if create.read_only {
            return error_at(
                create.name.position,
                "a SOURCE stream or table is read-only, so it cannot be created with AS SELECT; remove the SOURCE \
                 keyword",
            );
        }

        Ok(Statement::CreateAs(create, Box::new(self.parse_query()?)))
    }

    fn parse_create_type(&mut self) -> Result<Statement> {
        let if_not_exists = self.eat_words(&["IF", "NOT", "EXISTS"]);
        let name = self.parse_name("a type name")?;
        self.expect_word("AS")?;
        let ty = self.type_name()?;

        Ok(Statement::CreateType {
            name,
            if_not_exists,
            ty,
        })
    }

    /// Parses `STREAM` or `TABLE`, and returns true for `TABLE`.
    fn parse_is_table(&mut self) -> Result<bool> {
        if self.eat_word("TABLE") {
            Ok(true)
        } else if self.eat_word("STREAM") {
            Ok(false)
        } else {
            self.expected_token_error("STREAM or TABLE")
        }
    }

    /// Parses an optional `WITH (name = value, ..)` clause.
    fn parse_with_clause(&mut self) -> Result<Vec<WithOption>> {
        if !self.eat_word("WITH") {
            return Ok(Vec::new());
        }

        self.parse_parenthesized_list(Parser::parse_with_option)
    }

    fn parse_with_option(&mut self) -> Result<WithOption> {
        let name = self.parse_name("an option name")?;
        self.expect_symbol("=")?;

        let sign = if self.eat_symbol("-") { "-" } else { "" };
        let value = match self.peek().clone() {
            TokenType::Word(text) | TokenType::QuotedIdentifier(text) | TokenType::Text(text) => {
                text
            }
            TokenType::Integer(text) | TokenType::Decimal(text) | TokenType::Float(text) => {
                format!("{sign}{text}")
            }
            _ => return self.expected_token_error("an option value"),
        };
        self.advance();

        Ok(WithOption { name, value })
    }

    /// Parses `name type [PRIMARY KEY | KEY | HEADERS | HEADER('name')]`.
    fn parse_column_definition(&mut self) -> Result<ColumnDefinition> {
        let name = self.parse_name("a column name")?;
        let ty = self.type_name()?;

        let role = if self.eat_words(&["PRIMARY", "KEY"]) {
            DeclaredColumnRole::PrimaryKey
        } else if self.eat_word("KEY") {
            DeclaredColumnRole::Key
        } else if self.eat_word("HEADERS") {
            DeclaredColumnRole::Headers
        } else if self.eat_word("HEADER") {
            self.expect_symbol("(")?;
            let header = self.expect_string("a header name")?;
            self.expect_symbol(")")?;
            DeclaredColumnRole::Header(header)
        } else {
            DeclaredColumnRole::Value
        };

        Ok(ColumnDefinition { name, ty, role })
    }

    pub(crate) fn type_name(&mut self) -> Result<TypeName> {
        self.enter_nested()?;
        let ty = self.parse_named_type()?;
        self.depth -= 1;
        Ok(ty)
    }

    /// Parses the name of a type, and its parameters if it has any.
    fn parse_named_type(&mut self) -> Result<TypeName> {
        let name = self.parse_name("a type")?;

        match name.text.as_str() {
            "DECIMAL" | "NUMERIC" if self.next_is_symbol("(") => self.parse_decimal_type(name),
            "DOUBLE" => {
                self.eat_word("PRECISION");
                Ok(TypeName::Named(name))
            }
            "ARRAY" => {
                self.expect_symbol("<")?;
                let ty = self.type_name()?;
                self.expect_symbol(">")?;
                Ok(TypeName::Array(Box::new(ty)))
            }
            "MAP" => {
                self.expect_symbol("<")?;
                let key = self.type_name()?;
                self.expect_symbol(",")?;
                let value = self.type_name()?;
                self.expect_symbol(">")?;
                Ok(TypeName::Map(Box::new(key), Box::new(value)))
            }
            "STRUCT" => self.parse_struct_type(),
            // Accept and ignore a length, as in `VARCHAR(20)`, for compatibility with other databases.
            "VARCHAR" | "STRING" if self.next_is_string_length() => {
                self.skip_tokens(2);
                self.expect_symbol(")")?;
                Ok(TypeName::Named(name))
            }
            _ => Ok(TypeName::Named(name)),
        }
    }

    /// Parses the `(precision)` or `(precision, scale)` after the type name `name`.
    fn parse_decimal_type(&mut self, name: Identifier) -> Result<TypeName> {
        let digits = self.parse_parenthesized_list(Parser::expect_integer)?;
        let digits: Vec<u32> = digits
            .iter()
            .map(|digits| u32::try_from(*digits).unwrap_or(u32::MAX))
            .collect();

        match digits[..] {
            [precision] => Ok(TypeName::Decimal(name, precision, 0)),
            [precision, scale] => Ok(TypeName::Decimal(name, precision, scale)),
            _ => error_at(name.position, "expected DECIMAL(precision, scale)"),
        }
    }

    /// Parses the `<name type, ..>` after `STRUCT`.
    fn parse_struct_type(&mut self) -> Result<TypeName> {
        // The lexer reads the brackets of an empty struct as one symbol.
        if self.eat_symbol("<>") {
            return Ok(TypeName::Struct(Vec::new()));
        }
        self.expect_symbol("<")?;

        let mut fields = Vec::new();
        while !self.eat_symbol(">") {
            if !fields.is_empty() {
                self.expect_symbol(",")?;
            }
            let name = self.parse_name("a field name")?.text;
            let ty = self.type_name()?;
            fields.push((name, ty));
        }

        Ok(TypeName::Struct(fields))
    }

    /// Returns whether the start of `(20)` or `(STRING)` comes next.
    fn next_is_string_length(&self) -> bool {
        let is_length =
            self.nth_is_word(1, "STRING") || matches!(self.peek_nth(1), TokenType::Integer(_));
        self.next_is_symbol("(") && is_length
    }

    /// Parses the rest of a statement after `INSERT`.
    fn parse_insert(&mut self) -> Result<Statement> {
        self.expect_word("INTO")?;
        let name = self.parse_relation_name("a stream or table name")?;
        let options = self.parse_with_clause()?;

        if self.next_is_word("SELECT") {
            let select = Box::new(self.parse_query()?);
            return Ok(Statement::InsertSelect(name, options, select));
        }

        let columns = if self.next_is_symbol("(") {
            self.parse_parenthesized_list(|parser| parser.parse_name("a column name"))?
        } else {
            Vec::new()
        };
        self.expect_word("VALUES")?;

        let mut rows = Vec::new();
        while rows.is_empty() || self.eat_symbol(",") {
            rows.push(self.parse_parenthesized_list(Parser::parse_expression)?);
        }

        Ok(Statement::InsertValues {
            name,
            options,
            columns,
            rows,
        })
    }

    fn parse_drop(&mut self) -> Result<Statement> {
        if self.eat_word("TYPE") {
            let if_exists = self.eat_words(&["IF", "EXISTS"]);
            return Ok(Statement::DropType {
                name: self.parse_name("a type name")?,
                if_exists,
            });
        }

        self.parse_drop_relation()
    }

    fn parse_assert(&mut self) -> Result<Statement> {
        if self.eat_words(&["NULL", "VALUES"]) {
            self.parse_assert_values("KEY")
        } else if self.eat_word("VALUES") {
            self.parse_assert_values("VALUES")
        } else if self.eat_words(&["NOT", "EXISTS", "TOPIC"]) || self.eat_word("TOPIC") {
            self.parse_assert_topic()
        } else {
            self.parse_assert_source()
        }
    }

    /// Parses `name (columns) <keyword> (values)`.
    fn parse_assert_values(&mut self, keyword: &str) -> Result<Statement> {
        let name = self.parse_name("a name")?;
        let columns = self.parse_parenthesized_list(|parser| parser.parse_name("a column name"))?;
        self.expect_word(keyword)?;
        let values = self.parse_parenthesized_list(Parser::parse_expression)?;

        Ok(Statement::Assert(AssertStatement::Values {
            name,
            columns,
            values,
        }))
    }

    fn parse_assert_topic(&mut self) -> Result<Statement> {
        let name = self.parse_name("a topic name")?;
        self.parse_with_clause()?;
        if self.eat_word("TIMEOUT") {
            self.parse_duration()?;
        }

        Ok(Statement::Assert(AssertStatement::Topic { name }))
    }

    fn parse_assert_source(&mut self) -> Result<Statement> {
        let is_table = self.parse_is_table()?;
        let name = self.parse_name("a name")?;
        let columns = if self.next_is_symbol("(") {
            self.parse_parenthesized_list(Parser::parse_column_definition)?
        } else {
            Vec::new()
        };

        Ok(Statement::Assert(AssertStatement::Source {
            name,
            is_table,
            columns,
            settings: self.parse_with_clause()?,
        }))
    }
}

/// Returns the length in milliseconds of a time unit, singular or plural.
pub(crate) fn time_unit_ms(unit: &str) -> Option<u64> {
    Some(match unit.strip_suffix('S').unwrap_or(unit) {
        "MILLISECOND" => 1,
        "SECOND" => 1000,
        "MINUTE" => 60_000,
        "HOUR" => 3_600_000,
        "DAY" => 86_400_000,
        "WEEK" => 7 * 86_400_000,
        "MONTH" => 30 * 86_400_000,
        "YEAR" => 365 * 86_400_000,
        _ => return None,
    })
}
