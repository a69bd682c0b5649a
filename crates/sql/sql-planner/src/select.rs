//! Parser for `SELECT` queries.

use crate::ast::{Emit, Expression, From, Item, Join, JoinKind, Select, Shape, Window, Within};
use crate::error::{Result, refuse};
use crate::lexer::Kind;
use crate::names::Name;
use crate::parser::Parser;

/// Maximum number of queries in one statement.
const QUERIES_MAX: usize = 1000;
/// Maximum number of joins in a query. Each join adds a level of nesting.
const JOINS_MAX: usize = 50;

/// Returns a query that selects everything from the union of `queries`.
fn union(at: usize, queries: Vec<Select>, is_distinct: bool) -> Select {
    let from = From::queries(Name { text: "QUERY".to_owned(), at }, queries);
    Select { distinct: is_distinct, ..Select::new(at, vec![(at, Item::All)], from) }
}

impl Parser {
    /// Parses a single `SELECT`.
    pub(crate) fn select(&mut self) -> Result<Select> {
        let at = self.at();
        self.need_word("SELECT")?;
        self.count_queries(1)?;
        let distinct = self.word("DISTINCT");
        let mut items = Vec::new();
        while items.is_empty() || self.symbol(",") {
            items.push((self.at(), self.item()?));
        }
        if *self.kind() == Kind::End || self.is_symbol(";") {
            let from = From::source(Name { text: String::new(), at: self.at() });
            return Ok(Select::new(at, items, from));
        }
        self.need_word("FROM")?;
        let from = self.from()?;
        let mut select = Select { distinct, ..Select::new(at, items, from) };
        while let Some(join) = self.join()? {
            if select.joins.len() == JOINS_MAX {
                return refuse(
                    join.at,
                    format!("a query can have at most {JOINS_MAX} joins; move some to a separate query"),
                );
            }
            select.joins.push(join);
        }
        while self.clause(&mut select)? {}
        Ok(select)
    }

    /// Parses one clause after `FROM`. Returns false if there is none.
    fn clause(&mut self, select: &mut Select) -> Result<bool> {
        let at = self.at();
        let Kind::Word(word) = self.kind().clone() else { return Ok(false) };
        let is_twice = match word.as_str() {
            "WINDOW" => {
                self.advance();
                select.window.replace(self.window(at)?).is_some()
            }
            "WHERE" => {
                self.advance();
                select.filter.replace(self.expression()?).is_some()
            }
            "HAVING" => {
                self.advance();
                select.having.replace(self.expression()?).is_some()
            }
            "GROUP" => !std::mem::replace(&mut select.group_by, self.by()?).is_empty(),
            "PARTITION" => !std::mem::replace(&mut select.partition_by, self.by()?).is_empty(),
            "ORDER" => {
                self.advance();
                self.need_word("BY")?;
                let had = !select.order_by.is_empty();
                while select.order_by.is_empty() || self.symbol(",") {
                    let by = self.expression()?;
                    let descends = self.word("DESC");
                    if !descends {
                        self.word("ASC");
                    }
                    select.order_by.push((by, descends));
                }
                had
            }
            "EMIT" => {
                self.advance();
                let emit = match () {
                    () if self.word("CHANGES") => Emit::Changes,
                    () if self.word("FINAL") => Emit::Final,
                    () => return self.wanted("CHANGES or FINAL"),
                };
                select.emit.replace(emit).is_some()
            }
            "LIMIT" => {
                self.advance();
                if self.symbol("-") {
                    return refuse(at, "LIMIT must not be negative");
                }
                let limit = self.whole_number()?;
                select.limit.replace(usize::try_from(limit).unwrap_or(usize::MAX)).is_some()
            }
            _ => return Ok(false),
        };
        if is_twice {
            refuse(at, format!("there is a {word} already; join both with AND or a comma"))
        } else {
            Ok(true)
        }
    }

    /// Parses `GROUP BY` or `PARTITION BY` with its list, which may be parenthesized.
    fn by(&mut self) -> Result<Vec<Expression>> {
        self.advance();
        self.need_word("BY")?;
        let mut found = Vec::new();
        while found.is_empty() || self.symbol(",") {
            match self.list_in_brackets()? {
                Some(list) => found.extend(list),
                None => found.push(self.expression()?),
            }
        }
        Ok(found)
    }

    fn item(&mut self) -> Result<Item> {
        if self.symbol("*") {
            return Ok(Item::All);
        }
        if self.is_name() && matches!(self.kind_after(1), Kind::Symbol(".")) && *self.kind_after(2) == Kind::Symbol("*")
        {
            let of = self.name("a name")?;
            self.advance();
            self.advance();
            return Ok(Item::AllOf(of));
        }
        let value = self.expression()?;
        if self.symbol("->") {
            self.need_symbol("*")?;
            return Ok(Item::Fields(value));
        }
        let name = if self.word("AS") || self.is_name() { Some(self.name("a column name")?) } else { None };
        Ok(Item::Value(value, name))
    }

    /// Parses an optional `WITH` clause and one or more queries joined by `UNION`. A union becomes one query that
    /// selects from all of them.
    pub(crate) fn query(&mut self) -> Result<Select> {
        self.deeper()?;
        let named = self.named.len();
        if self.word("WITH") {
            while self.named.len() == named || self.symbol(",") {
                self.named_query()?;
            }
        }
        let at = self.at();
        let (mut queries, mut is_distinct) = (vec![self.select()?], false);
        while self.word("UNION") {
            let takes_all = self.word("ALL");
            if takes_all && is_distinct {
                queries = vec![union(at, std::mem::take(&mut queries), true)];
                is_distinct = false;
            }
            is_distinct |= !takes_all;
            queries.push(self.select()?);
        }
        self.named.truncate(named);
        self.depth -= 1;
        if let [_] = queries[..] {
            return Ok(queries.remove(0));
        }
        let last = queries.last_mut().expect("there is at least one query");
        // The trailing clauses apply to the whole union.
        let (order_by, emit, limit) = (std::mem::take(&mut last.order_by), last.emit.take(), last.limit.take());
        let partition_by = std::mem::take(&mut last.partition_by);
        Ok(Select { partition_by, order_by, emit, limit, ..union(at, queries, is_distinct) })
    }

    /// Parses a common table expression, `name AS (SELECT ..)`.
    fn named_query(&mut self) -> Result<()> {
        let name = self.name("a query name")?;
        self.need_word("AS")?;
        self.need_symbol("(")?;
        let before = self.queries;
        let query = self.query()?;
        self.need_symbol(")")?;
        self.named.push((name.text, query, self.queries - before));
        Ok(())
    }

    /// Adds to the query count and checks the limit. Each use of a common table expression counts again, including its
    /// nested queries.
    fn count_queries(&mut self, more: usize) -> Result<()> {
        self.queries += more;
        match self.queries > QUERIES_MAX {
            true => refuse(self.at(), format!("there are more than {QUERIES_MAX} nested queries; split the statement")),
            false => Ok(()),
        }
    }

    fn from(&mut self) -> Result<From> {
        let at = self.at();
        if self.symbol("(") {
            let query = self.query()?;
            self.need_symbol(")")?;
            let has_name = self.word("AS") || self.is_name();
            let name = if has_name { self.name("an alias")? } else { Name { text: "QUERY".to_owned(), at } };
            return Ok(From::queries(name, vec![query]));
        }
        let is_latest = self.is_word("LATEST") && *self.kind_after(1) == Kind::Symbol("(");
        if is_latest {
            self.advance();
            self.advance();
        }
        let name = self.name("a stream, table or topic")?;
        if is_latest {
            self.need_symbol(")")?;
        }
        let alias = if self.word("AS") || self.is_name() { Some(self.name("an alias")?) } else { None };
        let known = self.named.iter().rfind(|(known, ..)| *known == name.text).filter(|_| !is_latest);
        if let Some((_, query, count)) = known {
            let (query, count) = (query.clone(), *count);
            self.count_queries(count)?;
            return Ok(From::queries(alias.unwrap_or(name), vec![query]));
        }
        Ok(From { alias, is_latest, ..From::source(name) })
    }

    fn join(&mut self) -> Result<Option<Join>> {
        let at = self.at();
        let kind = match () {
            () if self.word("INNER") => JoinKind::Inner,
            () if self.word("LEFT") => JoinKind::Left,
            () if self.word("RIGHT") => JoinKind::Right,
            () if self.word("FULL") => JoinKind::Full,
            () if self.is_word("CROSS") || self.is_symbol(",") => {
                return refuse(at, "every row with every row is never finished here; write JOIN .. ON a.x = b.y");
            }
            () if self.is_word("JOIN") => JoinKind::Inner,
            () => return Ok(None),
        };
        if kind != JoinKind::Inner {
            self.word("OUTER");
        }
        self.need_word("JOIN")?;
        let with = self.from()?;
        let within = if self.word("WITHIN") { Some(self.within()?) } else { None };
        if !self.word("ON") {
            return refuse(at, "a JOIN needs ON: write ON a.x = b.y");
        }
        Ok(Some(Join { at, kind, with, within, on: self.expression()? }))
    }

    fn within(&mut self) -> Result<Within> {
        let (before, after) = if self.symbol("(") {
            let before = self.duration()?;
            self.need_symbol(",")?;
            let after = self.duration()?;
            self.need_symbol(")")?;
            (before, after)
        } else {
            let both = self.duration()?;
            (both, both)
        };
        let grace = if self.words(&["GRACE", "PERIOD"]) { Some(self.duration()?) } else { None };
        Ok(Within { before, after, grace })
    }

    fn window(&mut self, at: usize) -> Result<Window> {
        let is_named = self.is_name() && matches!(self.kind_after(1), Kind::Word(_));
        if is_named {
            self.advance();
        }
        let Kind::Word(kind) = self.kind().clone() else { return self.wanted("TUMBLING, HOPPING or SESSION") };
        let kind_at = self.at();
        self.advance();
        self.need_symbol("(")?;
        let shape = match kind.as_str() {
            "TUMBLING" | "HOPPING" => {
                self.need_word("SIZE")?;
                let size = self.duration()?;
                if kind == "TUMBLING" {
                    Shape::Tumbling(size)
                } else {
                    self.need_symbol(",")?;
                    self.need_word("ADVANCE")?;
                    self.need_word("BY")?;
                    Shape::Hopping(size, self.duration()?)
                }
            }
            "SESSION" => Shape::Session(self.duration()?),
            _ => return refuse(kind_at, "a window is TUMBLING (SIZE 1 HOUR), HOPPING (..) or SESSION (..)"),
        };
        let mut window = Window { at, shape, grace: None, retention: None };
        while self.symbol(",") {
            if self.words(&["GRACE", "PERIOD"]) {
                window.grace = Some(self.duration()?);
            } else {
                self.need_word("RETENTION")?;
                window.retention = Some(self.duration()?);
            }
        }
        self.need_symbol(")")?;
        Ok(window)
    }
}
