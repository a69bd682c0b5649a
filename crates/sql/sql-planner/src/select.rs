//! Parser for `SELECT` queries.

use crate::ast::{
    Emit, Expression, FromClause, Join, JoinKind, Select, SelectItem, TEMPORAL_JOIN_FORM, Window,
    WindowKind, WithinClause,
};
use crate::error::{Result, error_at};
use crate::lexer::TokenType;
use crate::names::Identifier;
use crate::parser::Parser;

/// Maximum number of queries in one statement.
const QUERIES_MAX: usize = 1000;
/// Maximum number of joins in a query. The limit is needed because each join adds a level of nesting to the plan.
const MAX_JOINS: usize = 50;

/// Returns a query that selects everything from the union of `queries`.
fn select_from_union(position: usize, queries: Vec<Select>, is_distinct: bool) -> Select {
    let from = FromClause::from_queries(
        Identifier {
            text: "QUERY".to_owned(),
            position,
        },
        queries,
    );
    Select {
        distinct: is_distinct,
        ..Select::new(position, vec![(position, SelectItem::Wildcard)], from)
    }
}

/// Returns the only query, or the union of several.
fn combine_queries(position: usize, mut queries: Vec<Select>, is_distinct: bool) -> Select {
    if let [_] = queries[..] {
        return queries.remove(0);
    }

    let last = queries.last_mut().expect("there is at least one query");
    // `ORDER BY`, `EMIT`, `LIMIT` and `PARTITION BY` were parsed as part of the last query, but they apply to the whole
    // union.
    let order_by = std::mem::take(&mut last.order_by);
    let emit = last.emit.take();
    let limit = last.limit.take();
    let partition_by = std::mem::take(&mut last.partition_by);

    Select {
        partition_by,
        order_by,
        emit,
        limit,
        ..select_from_union(position, queries, is_distinct)
    }
}

/// Returns whether `select` already has the clause that starts with `keyword`.
fn has_clause(select: &Select, keyword: &str) -> bool {
    match keyword {
        "WINDOW" => select.window.is_some(),
        "WHERE" => select.filter.is_some(),
        "HAVING" => select.having.is_some(),
        "GROUP" => !select.group_by.is_empty(),
        "PARTITION" => !select.partition_by.is_empty(),
        "ORDER" => !select.order_by.is_empty(),
        "EMIT" => select.emit.is_some(),
        "LIMIT" => select.limit.is_some(),
        _ => false,
    }
}

fn misplaced_system_time<T>(at: usize) -> Result<T> {
    error_at(
        at,
        format!(
            "FOR SYSTEM_TIME AS OF must directly follow the name of a joined table: {TEMPORAL_JOIN_FORM}"
        ),
    )
}

impl Parser {
    /// Parses a single `SELECT`.
    pub(crate) fn parse_select(&mut self) -> Result<Select> {
        let pos = self.token_pos();
        self.expect_word("SELECT")?;
        self.count_queries(1)?;

        let distinct = self.eat_word("DISTINCT");
        let mut items = Vec::new();
        while items.is_empty() || self.eat_symbol(",") {
            items.push((self.token_pos(), self.parse_select_item()?));
        }

        let has_no_from = *self.peek() == TokenType::End || self.next_is_symbol(";");
        if has_no_from {
            // An empty name marks the missing clause. Looking it up reports the error.
            let from = FromClause::from_source(Identifier {
                text: String::new(),
                position: self.token_pos(),
            });
            return Ok(Select::new(pos, items, from));
        }

        self.expect_word("FROM")?;
        let from = self.parse_from()?;
        if let Some(time) = &from.as_of {
            return misplaced_system_time(time.pos);
        }

        let mut select = Select {
            distinct,
            ..Select::new(pos, items, from)
        };
        if self.next_is_symbol(",") {
            return self.parse_comma_join(select);
        }

        self.parse_joins(&mut select)?;
        self.parse_clauses(&mut select)?;
        Ok(select)
    }

    fn parse_joins(&mut self, select: &mut Select) -> Result<()> {
        while let Some(join) = self.parse_join()? {
            if select.joins.len() == MAX_JOINS {
                return error_at(
                    join.pos,
                    format!(
                        "a query can have at most {MAX_JOINS} joins; move some to a separate query"
                    ),
                );
            }
            select.joins.push(join);
        }

        Ok(())
    }

    /// Parses the rest of `FROM a, b WHERE ..`, which is an inner join whose condition is the `WHERE` clause.
    fn parse_comma_join(&mut self, mut select: Select) -> Result<Select> {
        let pos = self.token_pos();
        self.advance();
        let source = self.parse_from()?;
        self.parse_clauses(&mut select)?;

        let Some(on) = select.filter.take() else {
            return error_at(
                pos,
                "a comma joins exactly two sources and requires WHERE; use JOIN .. ON a.x = b.y",
            );
        };

        select.joins.push(Join {
            pos,
            kind: JoinKind::Inner,
            source,
            within: None,
            on,
        });
        Ok(select)
    }

    /// Parses the clauses after `FROM`, in any order. Each clause may appear once.
    fn parse_clauses(&mut self, select: &mut Select) -> Result<()> {
        while let TokenType::Word(keyword) = self.peek().clone() {
            let pos = self.token_pos();
            // Checked first, because parsing the clause stores it in `select`.
            let is_duplicate = has_clause(select, &keyword);

            match keyword.as_str() {
                "WINDOW" => select.window = Some(self.parse_window()?),
                "WHERE" => select.filter = Some(self.parse_where_or_having()?),
                "HAVING" => select.having = Some(self.parse_where_or_having()?),
                "GROUP" => select.group_by = self.parse_group_or_partition_by()?,
                "PARTITION" => select.partition_by = self.parse_group_or_partition_by()?,
                "ORDER" => self.parse_order_by(select)?,
                "EMIT" => select.emit = Some(self.parse_emit()?),
                "LIMIT" => select.limit = Some(self.parse_limit()?),
                _ => break,
            }

            if is_duplicate {
                let message =
                    format!("duplicate {keyword} clause; combine the two with AND or a comma");
                return error_at(pos, message);
            }
        }

        Ok(())
    }

    /// Parses `WHERE` or `HAVING` with its condition.
    fn parse_where_or_having(&mut self) -> Result<Expression> {
        self.advance();
        self.parse_expression()
    }

    fn parse_order_by(&mut self, select: &mut Select) -> Result<()> {
        self.advance();
        self.expect_word("BY")?;

        while select.order_by.is_empty() || self.eat_symbol(",") {
            let expression = self.parse_expression()?;
            let is_descending = self.eat_word("DESC");
            if !is_descending {
                self.eat_word("ASC");
            }
            select.order_by.push((expression, is_descending));
        }

        Ok(())
    }

    fn parse_emit(&mut self) -> Result<Emit> {
        self.advance();

        if self.eat_word("CHANGES") {
            Ok(Emit::Changes)
        } else if self.eat_word("FINAL") {
            Ok(Emit::Final)
        } else {
            self.expected_token_error("CHANGES or FINAL")
        }
    }

    fn parse_limit(&mut self) -> Result<usize> {
        let pos = self.token_pos();
        self.advance();
        if self.eat_symbol("-") {
            return error_at(pos, "LIMIT must not be negative");
        }

        let limit = self.expect_integer()?;
        Ok(usize::try_from(limit).unwrap_or(usize::MAX))
    }

    /// Parses `GROUP BY` or `PARTITION BY` with its list, which may be parenthesized.
    fn parse_group_or_partition_by(&mut self) -> Result<Vec<Expression>> {
        self.advance();
        self.expect_word("BY")?;

        let mut expressions = Vec::new();
        while expressions.is_empty() || self.eat_symbol(",") {
            match self.parse_tuple()? {
                Some(list) => expressions.extend(list),
                None => expressions.push(self.parse_expression()?),
            }
        }

        Ok(expressions)
    }

    /// Parses `*`, `source.*`, `value->*` or `value [[AS] name]`.
    fn parse_select_item(&mut self) -> Result<SelectItem> {
        if self.eat_symbol("*") {
            return Ok(SelectItem::Wildcard);
        }

        let is_qualified_wildcard = self.is_name()
            && *self.peek_nth(1) == TokenType::Symbol(".")
            && *self.peek_nth(2) == TokenType::Symbol("*");
        if is_qualified_wildcard {
            let qualifier = self.parse_name("a name")?;
            self.advance();
            self.advance();
            return Ok(SelectItem::QualifiedWildcard(qualifier));
        }

        let value = self.parse_expression()?;
        if self.eat_symbol("->") {
            self.expect_symbol("*")?;
            return Ok(SelectItem::Fields(value));
        }

        let name = if self.eat_word("AS") || self.is_name() {
            Some(self.parse_name("a column name")?)
        } else {
            None
        };
        Ok(SelectItem::Value(value, name))
    }

    /// Parses an optional `WITH` clause and one or more queries joined by `UNION`. A union becomes one query that
    /// selects from all of them.
    pub(crate) fn parse_query(&mut self) -> Result<Select> {
        self.enter_nested()?;

        let outer_cte_count = self.ctes.len();
        if self.eat_word("WITH") {
            self.parse_cte()?;
            while self.eat_symbol(",") {
                self.parse_cte()?;
            }
        }

        // The union is parsed here, because another function would add a stack frame to each level of nesting.
        let pos = self.token_pos();
        let mut queries = vec![self.parse_select()?];
        // Whether the rows of all `queries` so far are deduplicated.
        let mut is_distinct = false;
        while self.eat_word("UNION") {
            let is_union_all = self.eat_word("ALL");
            if !is_union_all {
                is_distinct = true;
            } else if is_distinct {
                // In `a UNION b UNION ALL c`, only the rows of `a` and `b` are deduplicated.
                queries = vec![select_from_union(pos, std::mem::take(&mut queries), true)];
                is_distinct = false;
            }
            queries.push(self.parse_select()?);
        }

        self.ctes.truncate(outer_cte_count);
        self.depth -= 1;
        Ok(combine_queries(pos, queries, is_distinct))
    }

    /// Parses a common table expression, `name AS (SELECT ..)`.
    fn parse_cte(&mut self) -> Result<()> {
        let name = self.parse_name("a query name")?;
        self.expect_word("AS")?;
        self.expect_symbol("(")?;
        let before = self.queries;
        let query = self.parse_query()?;
        self.expect_symbol(")")?;
        self.ctes.push((name.text, query, self.queries - before));
        Ok(())
    }

    /// Adds `more` to the number of queries in the statement, and fails if the total exceeds `QUERIES_MAX`. A common
    /// table expression and its nested queries are counted every time the expression is used.
    fn count_queries(&mut self, more: usize) -> Result<()> {
        self.queries += more;
        if self.queries > QUERIES_MAX {
            let message =
                format!("there are more than {QUERIES_MAX} nested queries; split the statement");
            return error_at(self.token_pos(), message);
        }

        Ok(())
    }

    /// Parses a subquery or a named source. The two are separate functions so that the stack frames of nested
    /// subqueries stay small.
    fn parse_from(&mut self) -> Result<FromClause> {
        if self.next_is_symbol("(") {
            self.parse_from_subquery()
        } else {
            self.parse_from_name()
        }
    }

    fn parse_from_subquery(&mut self) -> Result<FromClause> {
        let position = self.token_pos();
        self.advance();
        let queries = vec![self.parse_query()?];
        self.expect_symbol(")")?;
        let name = self.parse_source_alias()?.unwrap_or_else(|| Identifier {
            text: "QUERY".to_owned(),
            position,
        });
        Ok(FromClause::from_queries(name, queries))
    }

    /// Parses `name` or `LATEST(name)`, an optional `FOR SYSTEM_TIME AS OF`, and an optional alias.
    fn parse_from_name(&mut self) -> Result<FromClause> {
        let latest_window_only =
            self.next_is_word("LATEST") && *self.peek_nth(1) == TokenType::Symbol("(");
        let name = if latest_window_only {
            self.parse_latest_call()?
        } else {
            self.parse_relation_name("a stream, table or topic")?
        };

        let has_time = self.eat_words(&["FOR", "SYSTEM_TIME", "AS", "OF"]);
        let as_of = if has_time {
            Some(Box::new(self.parse_expression()?))
        } else {
            None
        };
        let alias = self.parse_source_alias()?;

        // The innermost common table expression with this name hides any other relation.
        let cte = self
            .ctes
            .iter()
            .rfind(|(cte_name, ..)| *cte_name == name.text);
        if !latest_window_only && let Some((_, query, query_count)) = cte {
            let query = query.clone();
            self.count_queries(*query_count)?;
            return Ok(FromClause {
                as_of,
                ..FromClause::from_queries(alias.unwrap_or(name), vec![query])
            });
        }

        Ok(FromClause {
            alias,
            latest_window_only,
            as_of,
            ..FromClause::from_source(name)
        })
    }

    /// Parses `LATEST(name)`, whose first two tokens the caller has checked, and returns the name.
    fn parse_latest_call(&mut self) -> Result<Identifier> {
        self.skip_tokens(2);
        let name = self.parse_relation_name("a stream, table or topic")?;
        self.expect_symbol(")")?;
        Ok(name)
    }

    /// Parses the optional alias of a source. Rejects `FOR SYSTEM_TIME` before or after it.
    fn parse_source_alias(&mut self) -> Result<Option<Identifier>> {
        let is_system_time =
            |parser: &Parser| parser.next_is_word("FOR") && parser.nth_is_word(1, "SYSTEM_TIME");
        let has_alias = !is_system_time(self) && (self.eat_word("AS") || self.is_name());
        let alias = if has_alias {
            Some(self.parse_name("an alias")?)
        } else {
            None
        };
        if is_system_time(self) {
            misplaced_system_time(self.token_pos())
        } else {
            Ok(alias)
        }
    }

    /// Parses `[kind] JOIN source [WITHIN ..] ON condition`. Returns `None` if no join follows.
    fn parse_join(&mut self) -> Result<Option<Join>> {
        let pos = self.token_pos();
        let Some(kind) = self.parse_join_kind()? else {
            return Ok(None);
        };
        if kind != JoinKind::Inner {
            self.eat_word("OUTER");
        }
        self.expect_word("JOIN")?;

        let source = self.parse_from()?;
        let within = if self.eat_word("WITHIN") {
            Some(self.parse_within()?)
        } else {
            None
        };

        if !self.eat_word("ON") {
            return error_at(pos, "JOIN requires an ON condition, such as ON a.x = b.y");
        }
        let on = self.parse_expression()?;

        Ok(Some(Join {
            pos,
            kind,
            source,
            within,
            on,
        }))
    }

    /// Parses the word that gives the kind of a join, if any. Returns `None` if no join follows.
    fn parse_join_kind(&mut self) -> Result<Option<JoinKind>> {
        let kinds = [
            ("INNER", JoinKind::Inner),
            ("LEFT", JoinKind::Left),
            ("RIGHT", JoinKind::Right),
            ("FULL", JoinKind::Full),
        ];
        for (word, kind) in kinds {
            if self.eat_word(word) {
                return Ok(Some(kind));
            }
        }

        if self.next_is_word("CROSS") || self.next_is_symbol(",") {
            return error_at(
                self.token_pos(),
                "cross joins are not supported; use JOIN .. ON a.x = b.y",
            );
        }

        if self.next_is_word("JOIN") {
            Ok(Some(JoinKind::Inner))
        } else {
            Ok(None)
        }
    }

    /// Parses what follows `WITHIN`: one duration or `(before, after)`, and an optional grace period.
    fn parse_within(&mut self) -> Result<WithinClause> {
        let (before, after) = if self.eat_symbol("(") {
            let before = self.parse_duration()?;
            self.expect_symbol(",")?;
            let after = self.parse_duration()?;
            self.expect_symbol(")")?;
            (before, after)
        } else {
            let both = self.parse_duration()?;
            (both, both)
        };

        let grace = if self.eat_words(&["GRACE", "PERIOD"]) {
            Some(self.parse_duration()?)
        } else {
            None
        };

        Ok(WithinClause {
            before,
            after,
            grace,
        })
    }

    /// Parses `WINDOW [name] kind (size [, GRACE PERIOD ..] [, RETENTION ..])`. The name is ignored.
    fn parse_window(&mut self) -> Result<Window> {
        let pos = self.token_pos();
        self.advance();

        let is_named = self.is_name() && matches!(self.peek_nth(1), TokenType::Word(_));
        if is_named {
            self.advance();
        }

        let window_kind = self.parse_window_kind()?;
        let mut window = Window {
            pos,
            window_kind,
            grace: None,
            retention: None,
        };

        while self.eat_symbol(",") {
            if self.eat_words(&["GRACE", "PERIOD"]) {
                window.grace = Some(self.parse_duration()?);
            } else {
                self.expect_word("RETENTION")?;
                window.retention = Some(self.parse_duration()?);
            }
        }

        self.expect_symbol(")")?;
        Ok(window)
    }

    /// Parses the kind of a window, the opening parenthesis, and the durations that the kind requires.
    fn parse_window_kind(&mut self) -> Result<WindowKind> {
        let TokenType::Word(kind) = self.peek().clone() else {
            return self.expected_token_error("TUMBLING, HOPPING or SESSION");
        };
        let kind_pos = self.token_pos();
        self.advance();
        self.expect_symbol("(")?;

        match kind.as_str() {
            "TUMBLING" => {
                self.expect_word("SIZE")?;
                Ok(WindowKind::Tumbling(self.parse_duration()?))
            }
            "HOPPING" => {
                self.expect_word("SIZE")?;
                let size = self.parse_duration()?;
                self.expect_symbol(",")?;
                self.expect_word("ADVANCE")?;
                self.expect_word("BY")?;
                Ok(WindowKind::Hopping(size, self.parse_duration()?))
            }
            "SESSION" => Ok(WindowKind::Session(self.parse_duration()?)),
            _ => error_at(
                kind_pos,
                "the window must be TUMBLING (SIZE 1 HOUR), HOPPING (..) or SESSION (..)",
            ),
        }
    }
}
