//! SQL parser: shared helpers, and all statements except queries and expressions.

use crate::ast::{Assert, ColumnDefinition, Create, Role, Select, Setting, Statement, Steer};
use crate::error::{Refused, Result, refuse};
use crate::lexer::{Kind, Token, tokens};
use crate::names::{Name, TypeName};
use std::time::Duration;

/// Reserved words, which must be quoted to be used as identifiers.
const RESERVED: &[&str] = &[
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
const DEPTH_MAX: u32 = 100;

pub(crate) struct Parser {
    tokens: Vec<Token>,
    next: usize,
    pub(crate) depth: u32,
    /// Tree height of the subexpressions of the current expression.
    pub(crate) height: u32,
    /// The common table expressions (`WITH name AS (..)`), each with the number of queries it contains.
    pub(crate) named: Vec<(String, Select, usize)>,
    /// Number of queries parsed so far.
    pub(crate) queries: usize,
}

impl Parser {
    pub(crate) fn new(text: &str) -> Result<Parser> {
        Ok(Parser { tokens: tokens(text)?, next: 0, depth: 0, height: 0, named: Vec::new(), queries: 0 })
    }

    /// Enters a recursive construct and checks the depth limit. The caller decrements `depth` on leaving it.
    pub(crate) fn deeper(&mut self) -> Result<()> {
        self.depth += 1;
        match self.depth > DEPTH_MAX {
            true => refuse(self.at(), "this is nested too deeply; split it into several columns or queries"),
            false => Ok(()),
        }
    }

    /// Returns a canonical form of the input: its tokens without whitespace, comments or semicolons.
    pub(crate) fn canonical(&self) -> String {
        let tokens = self.tokens.iter().filter(|token| !matches!(token.kind, Kind::Symbol(";") | Kind::End));
        tokens.map(|token| format!("{:?} ", token.kind)).collect()
    }

    pub(crate) fn kind(&self) -> &Kind {
        &self.tokens[self.next].kind
    }

    pub(crate) fn kind_after(&self, tokens: usize) -> &Kind {
        &self.tokens[(self.next + tokens).min(self.tokens.len() - 1)].kind
    }

    pub(crate) fn at(&self) -> usize {
        self.tokens[self.next].at
    }

    pub(crate) fn advance(&mut self) -> Kind {
        let kind = self.tokens[self.next].kind.clone();
        self.next = (self.next + 1).min(self.tokens.len() - 1);
        kind
    }

    pub(crate) fn is_word(&self, word: &str) -> bool {
        matches!(self.kind(), Kind::Word(found) if found == word)
    }

    pub(crate) fn is_word_after(&self, tokens: usize, word: &str) -> bool {
        matches!(self.kind_after(tokens), Kind::Word(found) if found == word)
    }

    pub(crate) fn is_symbol(&self, symbol: &str) -> bool {
        matches!(self.kind(), Kind::Symbol(found) if *found == symbol)
    }

    pub(crate) fn word(&mut self, word: &str) -> bool {
        let is = self.is_word(word);
        if is {
            self.advance();
        }
        is
    }

    /// Consumes `words` if all of them come next, and otherwise nothing.
    pub(crate) fn words(&mut self, words: &[&str]) -> bool {
        let are = words.iter().enumerate().all(|(at, word)| self.is_word_after(at, word));
        if are {
            words.iter().for_each(|_| drop(self.advance()));
        }
        are
    }

    pub(crate) fn symbol(&mut self, symbol: &str) -> bool {
        let is = self.is_symbol(symbol);
        if is {
            self.advance();
        }
        is
    }

    /// Returns a syntax error stating that `what` was expected at the current token.
    pub(crate) fn wanted<T>(&self, what: &str) -> Result<T> {
        let found = match self.kind() {
            Kind::Word(word) => word.clone(),
            Kind::Quoted(name) => format!("`{name}`"),
            Kind::Text(text) => format!("'{text}'"),
            Kind::Integer(number) | Kind::Decimal(number) | Kind::Float(number) => number.clone(),
            Kind::Symbol(symbol) => (*symbol).to_owned(),
            Kind::End => "the end".to_owned(),
        };
        refuse(self.at(), format!("{what} has to stand here, not {found}"))
    }

    pub(crate) fn need_word(&mut self, word: &str) -> Result<()> {
        if self.word(word) { Ok(()) } else { self.wanted(word) }
    }

    pub(crate) fn need_symbol(&mut self, symbol: &str) -> Result<()> {
        if self.symbol(symbol) { Ok(()) } else { self.wanted(symbol) }
    }

    pub(crate) fn is_name(&self) -> bool {
        match self.kind() {
            Kind::Word(word) => !RESERVED.contains(&word.as_str()),
            Kind::Quoted(_) => true,
            _ => false,
        }
    }

    pub(crate) fn name(&mut self, what: &str) -> Result<Name> {
        let at = self.at();
        if !self.is_name() {
            return match self.kind() {
                Kind::Word(word) => refuse(at, format!("{word} is a keyword; write `{word}` to use it as a name")),
                _ => self.wanted(what),
            };
        }
        match self.advance() {
            Kind::Word(text) | Kind::Quoted(text) => Ok(Name { text, at }),
            _ => unreachable!("a name is a word or a quoted identifier"),
        }
    }

    pub(crate) fn text(&mut self, what: &str) -> Result<String> {
        match self.kind() {
            Kind::Text(text) => {
                let text = text.clone();
                self.advance();
                Ok(text)
            }
            _ => self.wanted(&format!("{what} in 'quotes'")),
        }
    }

    pub(crate) fn whole_number(&mut self) -> Result<u64> {
        match self.kind() {
            Kind::Integer(digits) => {
                let number = digits.parse().map_err(|_| Refused::new(self.at(), "this number is too large"))?;
                self.advance();
                Ok(number)
            }
            _ => self.wanted("a whole number"),
        }
    }

    /// Parses a duration such as `10 SECONDS`.
    pub(crate) fn duration(&mut self) -> Result<Duration> {
        let (at, count) = (self.at(), self.whole_number()?);
        let unit = match self.kind() {
            Kind::Word(unit) => millis_of(unit),
            _ => None,
        };
        let Some(unit) = unit else { return self.wanted("a unit of time such as SECONDS, MINUTES, HOURS or DAYS") };
        self.advance();
        match count.checked_mul(unit) {
            Some(millis) if millis < i64::MAX as u64 => Ok(Duration::from_millis(millis)),
            _ => refuse(at, "this duration is too long"),
        }
    }

    /// Parses a comma-separated list in parentheses.
    pub(crate) fn in_brackets<T>(&mut self, mut each: impl FnMut(&mut Parser) -> Result<T>) -> Result<Vec<T>> {
        self.need_symbol("(")?;
        let mut found = Vec::new();
        if self.symbol(")") {
            return Ok(found);
        }
        loop {
            found.push(each(self)?);
            if !self.symbol(",") {
                self.need_symbol(")")?;
                return Ok(found);
            }
        }
    }

    /// Parses the next statement. Returns `None` at the end of the input.
    pub(crate) fn statement(&mut self) -> Result<Option<Statement>> {
        if self.is_at_end() {
            return Ok(None);
        }
        let statement = self.one()?;
        if !self.symbol(";") && *self.kind() != Kind::End {
            return self.wanted("; or the end of the statement");
        }
        Ok(Some(statement))
    }

    /// Skips semicolons and returns whether the input is exhausted.
    pub(crate) fn is_at_end(&mut self) -> bool {
        while self.symbol(";") {}
        *self.kind() == Kind::End
    }

    fn one(&mut self) -> Result<Statement> {
        let at = self.at();
        let Kind::Word(first) = self.kind().clone() else { return self.wanted("a statement") };
        match first.as_str() {
            "SELECT" | "WITH" => return Ok(Statement::Select(Box::new(self.query()?))),
            "CREATE" | "INSERT" | "DROP" | "ALTER" | "SET" | "UNSET" | "DEFINE" | "UNDEFINE" | "SHOW" | "LIST"
            | "DESCRIBE" | "EXPLAIN" | "PRINT" | "ASSERT" | "TERMINATE" | "PAUSE" | "RESUME" => {}
            _ => return refuse(at, format!("unknown statement {first}; expected SELECT, CREATE, INSERT, SHOW ..")),
        }
        self.advance();
        match first.as_str() {
            "CREATE" => self.create(),
            "INSERT" => self.insert(),
            "DROP" => self.drop(),
            "ALTER" => self.alter(),
            "SET" => {
                let name = self.text("a setting name")?;
                self.need_symbol("=")?;
                Ok(Statement::Set(name, self.text("its value")?))
            }
            "UNSET" => Ok(Statement::Unset(self.text("a setting name")?)),
            "DEFINE" => {
                let name = self.name("a variable name")?.text;
                self.need_symbol("=")?;
                Ok(Statement::Define(name, self.text("its value")?))
            }
            "UNDEFINE" => Ok(Statement::Undefine(self.name("a variable name")?.text)),
            "SHOW" | "LIST" => {
                let at = self.at();
                let Kind::Word(text) = self.advance() else {
                    return refuse(at, "expected SHOW STREAMS or SHOW TABLES");
                };
                self.word("EXTENDED");
                Ok(Statement::Show { what: Name { text, at } })
            }
            "DESCRIBE" => {
                let is_function = self.word("FUNCTION");
                let name = self.name("a stream or table name")?;
                self.word("EXTENDED");
                Ok(Statement::Describe { name, is_function })
            }
            "EXPLAIN" if self.is_name() => Ok(Statement::ExplainQuery(self.name("a query id")?)),
            "EXPLAIN" => {
                self.deeper()?;
                Ok(Statement::Explain(Box::new(self.one()?)))
            }
            "TERMINATE" => self.steer(Steer::Terminate),
            "PAUSE" => self.steer(Steer::Pause),
            "RESUME" => self.steer(Steer::Resume),
            "PRINT" => self.print(),
            _ => self.assert(),
        }
    }

    fn steer(&mut self, what: Steer) -> Result<Statement> {
        let query = if self.word("ALL") { None } else { Some(self.name("a query id (see SHOW QUERIES) or ALL")?) };
        Ok(Statement::Steer(what, query))
    }

    fn print(&mut self) -> Result<Statement> {
        let topic = match self.kind().clone() {
            Kind::Text(text) => {
                let at = self.at();
                self.advance();
                Name { text, at }
            }
            _ => self.name("a topic name")?,
        };
        let from_beginning = self.words(&["FROM", "BEGINNING"]);
        let limit = if self.word("LIMIT") { Some(self.whole_number()? as usize) } else { None };
        Ok(Statement::Print { topic, from_beginning, limit })
    }

    fn create(&mut self) -> Result<Statement> {
        let or_replace = self.words(&["OR", "REPLACE"]);
        if self.word("TYPE") {
            let if_not_exists = self.words(&["IF", "NOT", "EXISTS"]);
            let name = self.name("a type name")?;
            self.need_word("AS")?;
            return Ok(Statement::CreateType { name, if_not_exists, of: self.type_name()? });
        }
        let read_only = self.word("SOURCE");
        let is_table = self.stream_or_table()?;
        let if_not_exists = self.words(&["IF", "NOT", "EXISTS"]);
        let name = self.name("a name")?;
        let has_columns = self.is_symbol("(");
        let columns = if has_columns { self.in_brackets(Parser::column)? } else { Vec::new() };
        let settings = self.settings()?;
        let create = Create { name, is_table, or_replace, if_not_exists, read_only, settings };
        if self.word("AS") {
            if has_columns {
                return refuse(create.name.at, "the query defines the columns; remove the column list after the name");
            }
            if read_only {
                return refuse(create.name.at, "a query cannot write to a SOURCE, which is read-only; remove SOURCE");
            }
            return Ok(Statement::CreateAs(create, Box::new(self.query()?)));
        }
        Ok(Statement::CreateSource(create, columns))
    }

    /// Parses `STREAM` or `TABLE`, and returns true for `TABLE`.
    fn stream_or_table(&mut self) -> Result<bool> {
        match () {
            () if self.word("TABLE") => Ok(true),
            () if self.word("STREAM") => Ok(false),
            () => self.wanted("STREAM or TABLE"),
        }
    }

    /// Parses an optional `WITH (name = value, ..)` clause.
    fn settings(&mut self) -> Result<Vec<Setting>> {
        if !self.word("WITH") {
            return Ok(Vec::new());
        }
        self.in_brackets(|parser| {
            let name = parser.name("an option name")?;
            parser.need_symbol("=")?;
            let sign = if parser.symbol("-") { "-" } else { "" };
            let value = match parser.kind().clone() {
                Kind::Word(text) | Kind::Quoted(text) | Kind::Text(text) => text,
                Kind::Integer(text) | Kind::Decimal(text) | Kind::Float(text) => format!("{sign}{text}"),
                _ => return parser.wanted("an option value"),
            };
            parser.advance();
            Ok(Setting { name, value })
        })
    }

    fn column(&mut self) -> Result<ColumnDefinition> {
        let (name, of) = (self.name("a column name")?, self.type_name()?);
        let role = match () {
            () if self.words(&["PRIMARY", "KEY"]) => Role::PrimaryKey,
            () if self.word("KEY") => Role::Key,
            () if self.word("HEADERS") => Role::Headers,
            () if self.word("HEADER") => {
                self.need_symbol("(")?;
                let header = self.text("a header name")?;
                self.need_symbol(")")?;
                Role::Header(header)
            }
            () => Role::Value,
        };
        Ok(ColumnDefinition { name, of, role })
    }

    pub(crate) fn type_name(&mut self) -> Result<TypeName> {
        self.deeper()?;
        let of = self.named_type()?;
        self.depth -= 1;
        Ok(of)
    }

    fn named_type(&mut self) -> Result<TypeName> {
        let name = self.name("a type")?;
        match name.text.as_str() {
            "DECIMAL" | "NUMERIC" if self.is_symbol("(") => {
                let digits = self.in_brackets(Parser::whole_number)?;
                let digits: Vec<u32> = digits.iter().map(|digits| u32::try_from(*digits).unwrap_or(u32::MAX)).collect();
                match digits[..] {
                    [precision] => Ok(TypeName::Decimal(name, precision, 0)),
                    [precision, scale] => Ok(TypeName::Decimal(name, precision, scale)),
                    _ => refuse(name.at, "expected DECIMAL(precision, scale)"),
                }
            }
            "ARRAY" => {
                self.need_symbol("<")?;
                let of = self.type_name()?;
                self.need_symbol(">")?;
                Ok(TypeName::Array(Box::new(of)))
            }
            "MAP" => {
                self.need_symbol("<")?;
                let key = self.type_name()?;
                self.need_symbol(",")?;
                let value = self.type_name()?;
                self.need_symbol(">")?;
                Ok(TypeName::Map(Box::new(key), Box::new(value)))
            }
            "STRUCT" => {
                let mut fields = Vec::new();
                if self.symbol("<>") {
                    return Ok(TypeName::Struct(fields));
                }
                self.need_symbol("<")?;
                while !self.symbol(">") {
                    if !fields.is_empty() {
                        self.need_symbol(",")?;
                    }
                    fields.push((self.name("a field name")?.text, self.type_name()?));
                }
                Ok(TypeName::Struct(fields))
            }
            // A length is accepted for compatibility with other databases, but ignored.
            "VARCHAR" | "STRING"
                if self.is_symbol("(")
                    && (self.is_word_after(1, "STRING") || matches!(self.kind_after(1), Kind::Integer(_))) =>
            {
                self.advance();
                self.advance();
                self.need_symbol(")")?;
                Ok(TypeName::Named(name))
            }
            _ => Ok(TypeName::Named(name)),
        }
    }

    fn insert(&mut self) -> Result<Statement> {
        self.need_word("INTO")?;
        let name = self.name("a stream or table name")?;
        if self.is_word("WITH") {
            self.settings()?;
        }
        if self.is_word("SELECT") {
            return Ok(Statement::InsertSelect(name, Box::new(self.query()?)));
        }
        let columns =
            if self.is_symbol("(") { self.in_brackets(|parser| parser.name("a column name"))? } else { Vec::new() };
        self.need_word("VALUES")?;
        Ok(Statement::InsertValues { name, columns, values: self.in_brackets(Parser::expression)? })
    }

    fn drop(&mut self) -> Result<Statement> {
        if self.word("TYPE") {
            let if_exists = self.words(&["IF", "EXISTS"]);
            return Ok(Statement::DropType { name: self.name("a type name")?, if_exists });
        }
        let is_table = self.stream_or_table()?;
        let if_exists = self.words(&["IF", "EXISTS"]);
        let name = self.name("a name")?;
        Ok(Statement::Drop { name, is_table, if_exists, delete_topic: self.words(&["DELETE", "TOPIC"]) })
    }

    fn alter(&mut self) -> Result<Statement> {
        let is_table = self.stream_or_table()?;
        let name = self.name("a name")?;
        let mut columns = Vec::new();
        while columns.is_empty() || self.symbol(",") {
            self.need_word("ADD")?;
            self.word("COLUMN");
            columns.push(self.column()?);
        }
        Ok(Statement::Alter { name, is_table, columns })
    }

    fn assert(&mut self) -> Result<Statement> {
        let names = |parser: &mut Parser| parser.in_brackets(|parser| parser.name("a column name"));
        if self.words(&["NULL", "VALUES"]) {
            let (name, columns) = (self.name("a name")?, names(self)?);
            self.need_word("KEY")?;
            let values = self.in_brackets(Parser::expression)?;
            return Ok(Statement::Assert(Assert::Values { name, columns, values }));
        }
        if self.word("VALUES") {
            let (name, columns) = (self.name("a name")?, names(self)?);
            self.need_word("VALUES")?;
            let values = self.in_brackets(Parser::expression)?;
            return Ok(Statement::Assert(Assert::Values { name, columns, values }));
        }
        self.words(&["NOT", "EXISTS"]);
        if self.word("TOPIC") {
            let name = self.name("a topic name")?;
            self.settings()?;
            if self.word("TIMEOUT") {
                self.duration()?;
            }
            return Ok(Statement::Assert(Assert::Topic { name }));
        }
        let is_table = self.stream_or_table()?;
        let name = self.name("a name")?;
        let columns = if self.is_symbol("(") { self.in_brackets(Parser::column)? } else { Vec::new() };
        Ok(Statement::Assert(Assert::Source { name, is_table, columns, settings: self.settings()? }))
    }
}

/// Returns the length in milliseconds of a time unit, singular or plural.
pub(crate) fn millis_of(unit: &str) -> Option<u64> {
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
