//! The logical plan of a query.

use crate::aggregates::Call;
use crate::ast::{Emit, Expression, From, Item, Kind as Written, Select, Shape, Window};
use crate::compile::{CallResolver, Column, Compiler, Part, UserDefinedTypes};
use crate::error::{Refused, Result, refuse};
use crate::expr::{Clock, Expr, Kind};
use crate::formats::{Format, Layout};
use crate::planner::reader::KeyRowDecoder;
use crate::planner::relation::{Relation, SourceResolver};
use crate::source::{PSEUDO, Windowing};
use crate::types::Type;
use crate::value::Value;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

mod groups;

use groups::{grouped, has_aggregate};

/// The steps of a query, in execution order.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) relation: Relation,
    pub(crate) filter: Option<Expr>,
    /// Table function calls. Each adds a column, and each element of its array becomes a row.
    pub(crate) rows: Vec<Expr>,
    pub(crate) group: Option<GroupByStep>,
    /// The key expressions of `PARTITION BY`, if present.
    pub(crate) partition: Option<Vec<Expr>>,
    pub(crate) columns: Vec<ResultColumn>,
    /// For each key column, the expressions equal to it, over the same input row as `columns`.
    pub(crate) keys: Vec<Vec<Expr>>,
    pub(crate) order: Vec<(Expr, bool)>,
    pub(crate) limit: Option<usize>,
    /// The expressions evaluated for each result. Excludes those already in the key.
    pub(crate) evaluated: Vec<Expr>,
    /// Number of records skipped because they are not in their topic's format.
    pub(crate) left_out: Arc<AtomicU64>,
}

/// The grouping and aggregation step of a query.
#[derive(Debug)]
pub(crate) struct GroupByStep {
    pub(crate) by: Vec<Expr>,
    /// Whether the records are already keyed by the grouping expressions.
    pub(crate) is_keyed: bool,
    /// Whether rows with a `NULL` grouping column are kept. `DISTINCT` keeps them; `GROUP BY` drops them.
    pub(crate) keeps_nulls: bool,
    pub(crate) key: Layout,
    pub(crate) calls: Vec<Call>,
    pub(crate) window: Option<Window>,
    pub(crate) is_final: bool,
    pub(crate) having: Option<Expr>,
}

/// A column of the result.
#[derive(Clone, Debug)]
pub(crate) struct ResultColumn {
    pub(crate) at: usize,
    pub(crate) name: String,
    pub(crate) value: Expr,
}

impl Plan {
    /// Returns whether the result is a table rather than a stream.
    pub(crate) fn is_table(&self) -> bool {
        self.group.is_some() || self.relation.is_table
    }

    /// Returns the mapping from serialized result keys to row columns.
    pub(crate) fn result_keys(&self) -> KeyRowDecoder {
        let Some(group) = &self.group else { return KeyRowDecoder::new(&self.relation) };
        let keys = group.by.len();
        KeyRowDecoder {
            key: self.result_key().clone(),
            window: self.windowing(),
            places: (0..keys).map(|at| vec![at]).collect(),
            bounds: Some(keys),
            width: keys + 2 + group.calls.len(),
        }
    }

    /// Returns the layout of result keys inside the topology, before they are written to a topic.
    pub(crate) fn result_key(&self) -> &Layout {
        match &self.group {
            Some(group) if !group.is_keyed => &group.key,
            _ => &self.relation.key,
        }
    }

    /// Returns the window type of the result keys.
    pub(crate) fn windowing(&self) -> Option<Windowing> {
        match &self.group {
            Some(group) => group.window.as_ref().map(|window| match window.shape {
                Shape::Session(_) => Windowing::Session,
                Shape::Tumbling(size) | Shape::Hopping(size, _) => Windowing::Time(size),
            }),
            None if self.partition.is_some() => None,
            None => self.relation.window,
        }
    }
}

/// Plans a `SELECT`. `keeps` is true if the results are written to a topic, in which case different column naming rules
/// apply.
pub(crate) fn plan(sources: &dyn SourceResolver, select: &Select, keeps: bool) -> Result<Plan> {
    if !select.distinct || !keeps && select.emit.is_none() {
        return plan_over(Relation::read(sources, &select.from, &select.joins, keeps)?, sources, select, keeps);
    }
    // In a continuous query, the trailing clauses apply to the output of `DISTINCT`.
    let mut inner = Select { distinct: false, ..select.clone() };
    let outer = Select {
        partition_by: std::mem::take(&mut inner.partition_by),
        order_by: std::mem::take(&mut inner.order_by),
        emit: inner.emit.take(),
        limit: inner.limit.take(),
        ..Select::new(select.at, vec![(select.at, Item::All)], From::source(select.from.name.clone()))
    };
    plan_over(Relation::distinct(sources, inner)?, sources, &outer, keeps)
}

/// Plans a query over `relation`, the result of its `FROM` clause.
fn plan_over(relation: Relation, sources: &dyn SourceResolver, select: &Select, keeps: bool) -> Result<Plan> {
    let (types, clock) = (sources.types(), sources.clock());
    let is_grouped = is_grouped(select);
    let mut items = WildcardContext { relation: &relation, partition: &select.partition_by, types, clock, keeps }
        .expand(&select.items)?;
    let mut filter = select.filter.clone();
    let of_rows = items.0.iter_mut().map(|(_, _, item)| item).filter(|_| !is_grouped);
    let relation = relation.with_subqueries(sources, filter.iter_mut().chain(of_rows))?;
    let mut compiler = Compiler::new(&relation.columns, types, clock);
    let filter = filter.as_ref().map(|filter| compiler.condition(filter)).transpose()?;
    let partition = partition(&mut compiler, &relation, select)?;
    if is_grouped {
        return grouped(sources, select, relation, filter, items, keeps);
    }
    if let Some(window) = &select.window {
        return refuse(window.at, "WINDOW requires GROUP BY");
    }
    if select.emit == Some(Emit::Final) {
        return refuse(select.at, "EMIT FINAL waits for windows to close, so it requires WINDOW .. and GROUP BY");
    }
    let mut makers = TableFunctionCalls { width: relation.columns.len(), found: Vec::new() };
    let items = Named(items.0, items.1, items.2, partition.clone().unwrap_or_default());
    let columns = items.compile(&relation.columns, &mut makers, keeps)?;
    if let Some((first, _)) = makers.found.first()
        && relation.is_table
    {
        return Err(Refused::for_streams(*first, "a table function"));
    }
    let mut order = Vec::new();
    for (by, descends) in &select.order_by {
        let column = ordered_by(&columns, by)?;
        let by = column.map_or_else(|| Compiler::new(&relation.columns, types, clock).compile(by), Ok)?;
        order.push((by, *descends));
    }
    let keys = match &partition {
        Some(by) => by.iter().map(|one| vec![one.clone()]).collect(),
        None => relation
            .keys
            .iter()
            .map(|equal| equal.iter().filter(|one| one.as_column().is_some()).cloned().collect())
            .collect(),
    };
    let rows = makers.found.into_iter().map(|(_, rows)| rows).collect();
    Ok(Plan {
        relation,
        filter,
        rows,
        group: None,
        partition,
        columns,
        keys,
        order,
        limit: select.limit,
        evaluated: Vec::new(),
        left_out: Arc::default(),
    })
}

fn is_grouped(select: &Select) -> bool {
    let has_calls = select.items.iter().any(|(_, item)| match item {
        Item::Value(value, _) | Item::Fields(value) => has_aggregate(value),
        Item::All | Item::AllOf(_) => false,
    });
    has_calls || select.having.is_some() || select.distinct || !select.group_by.is_empty()
}

/// Resolves an `ORDER BY` item that refers to a result column by name or by 1-based position.
fn ordered_by(columns: &[ResultColumn], by: &Expression) -> Result<Option<Expr>> {
    let found = match &by.kind {
        Written::Column { table: None, name } => columns.iter().find(|column| column.name == *name),
        Written::Int(number) => Some(&columns[place(by.at, *number, columns.len())?]),
        _ => None,
    };
    Ok(found.map(|column| column.value.clone()))
}

/// Converts a 1-based column position to an index.
fn place(at: usize, number: i32, count: usize) -> Result<usize> {
    let place = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
    place.filter(|place| *place < count).map_or_else(
        || refuse(at, format!("column position {number} is out of range; the number of columns is {count}")),
        Ok,
    )
}

/// Compiles `PARTITION BY`. `PARTITION BY NULL` yields an empty key.
fn partition(compiler: &mut Compiler<'_>, relation: &Relation, select: &Select) -> Result<Option<Vec<Expr>>> {
    let Some(first) = select.partition_by.first() else { return Ok(None) };
    if relation.is_table {
        return refuse(first.at, "cannot change the key of a table; use GROUP BY to derive a new table");
    }
    if let [Expression { kind: Written::Null, .. }] = &select.partition_by[..] {
        return Ok(Some(Vec::new()));
    }
    let mut by = Vec::new();
    for one in &select.partition_by {
        let found = compiler.compile(one)?;
        if found.of == Type::Null {
            return refuse(one.at, "PARTITION BY NULL removes the key and cannot be combined with other expressions");
        }
        by.push(found);
    }
    Ok(Some(by))
}

/// Context for expanding `*` in the select list.
struct WildcardContext<'a> {
    relation: &'a Relation,
    partition: &'a [Expression],
    types: &'a UserDefinedTypes,
    clock: Clock,
    keeps: bool,
}

/// The expanded select list with its column names, and the expressions that form a new key.
struct Named(Vec<(usize, Option<String>, Expression)>, UserDefinedTypes, Clock, Vec<Expr>);

impl WildcardContext<'_> {
    fn expand(&self, items: &[(usize, Item)]) -> Result<Named> {
        let mut named = Vec::new();
        for (at, item) in items {
            match item {
                Item::All => self.all(*at, None, &mut named),
                Item::AllOf(table) => {
                    if !self.relation.columns.iter().any(|column| column.table == table.text) {
                        return refuse(table.at, format!("there is no source {} in this query", table.text));
                    }
                    self.all(*at, Some(&table.text), &mut named);
                }
                Item::Fields(value) => {
                    let of = Compiler::new(&self.relation.columns, self.types, self.clock).compile(value)?.of;
                    let Type::Struct(fields) = &of else {
                        return refuse(value.at, format!("->* requires a STRUCT, not {of}"));
                    };
                    for (name, _) in fields.iter() {
                        let kind = Written::Field(Box::new(value.clone()), name.clone());
                        named.push((*at, Some(name.clone()), Expression { at: value.at, kind }));
                    }
                }
                Item::Value(value, Some(name)) => {
                    if PSEUDO.contains(&name.text.as_str()) {
                        return refuse(
                            name.at,
                            format!("{} is a reserved pseudocolumn name; use another name", name.text),
                        );
                    }
                    named.push((*at, Some(name.text.clone()), value.clone()));
                }
                Item::Value(value, None) => named.push((*at, self.own_name(value), value.clone())),
            }
        }
        Ok(Named(named, self.types.clone(), self.clock, Vec::new()))
    }

    /// Appends the columns that `*` expands to.
    fn all(&self, at: usize, table: Option<&str>, named: &mut Vec<(usize, Option<String>, Expression)>) {
        let columns = &self.relation.columns;
        let is_join = matches!(self.relation.node, crate::planner::relation::Node::Join(..));
        let is_here = |column: &&Column| {
            let is_table = table.is_none_or(|table| column.table == table);
            // Transient queries also return the window bounds.
            let is_window = !self.keeps && PSEUDO[3..].contains(&column.name.as_str());
            (matches!(column.part, Part::Key | Part::Value | Part::Header) || is_window) && is_table
        };
        let mut found: Vec<&Column> = columns.iter().filter(is_here).collect();
        // A join's synthetic key comes first; a key replaced by `PARTITION BY` comes last.
        let is_header = |column: &Column| column.part == Part::Header;
        let is_old_key = |column: &Column| !self.partition.is_empty() && column.part == Part::Key;
        let rank = |column: &Column| match column.part {
            Part::Key => 0,
            Part::Time => 1,
            _ => 2,
        };
        if !is_join {
            found.sort_by_key(|column| (rank(column), is_header(column)));
        }
        found.sort_by_key(|column| (!column.table.is_empty(), is_old_key(column)));
        // A new key that is not a source column must be added explicitly.
        for one in self.partition {
            let is_here = |name: &String| found.iter().any(|column| column.name == *name);
            if !matches!(&one.kind, Written::Null)
                && !matches!(&one.kind, Written::Column { name, .. } if is_here(name))
            {
                named.push((at, self.own_name(one), one.clone()));
            }
        }
        for column in found {
            let name = match is_join && !column.table.is_empty() {
                true => format!("{}_{}", column.table, column.name),
                false => column.name.clone(),
            };
            let table = Some(column.table.clone());
            named.push((at, Some(name), Expression { at, kind: Written::Column { table, name: column.name.clone() } }));
        }
    }

    /// Returns the default output name of a column or field reference.
    fn own_name(&self, value: &Expression) -> Option<String> {
        match &value.kind {
            Written::Column { table, name } => {
                let is_twice = self.relation.columns.iter().filter(|column| column.name == *name).count() > 1;
                Some(match table {
                    Some(table) if is_twice && !table.is_empty() => format!("{table}_{name}"),
                    _ => name.clone(),
                })
            }
            Written::Field(_, name) => Some(name.clone()),
            _ => None,
        }
    }
}

impl Named {
    /// Compiles and names the select list. If `keeps` is true, rejects names that clash with pseudo columns.
    fn compile(&self, columns: &[Column], calls: &mut dyn CallResolver, keeps: bool) -> Result<Vec<ResultColumn>> {
        let mut selected: Vec<ResultColumn> = Vec::new();
        let mut next = 0;
        let is_key = |value: &Expr| self.3.contains(value);
        for (at, name, written) in &self.0 {
            let mut compiler = Compiler::new(columns, &self.1, self.2);
            compiler.calls = Some(&mut *calls);
            let value = compiler.compile(written)?;
            if value.of == Type::Null {
                return refuse(written.at, "cannot infer the type of NULL; cast it, as in CAST(NULL AS STRING)");
            }
            let is_taken = |name: &str| {
                columns.iter().any(|column| column.name == name) || selected.iter().any(|column| column.name == name)
            };
            let name = match name {
                Some(name) if matches!(written.kind, Written::Field(..)) && is_taken(name) && !is_key(&value) => {
                    let next = (1..).map(|at| format!("{name}_{at}")).find(|name| !is_taken(name));
                    next.unwrap_or_default()
                }
                Some(name) => name.clone(),
                None => loop {
                    let name = format!("KSQL_COL_{next}");
                    next += 1;
                    if !columns.iter().any(|column| column.name == name) {
                        break name;
                    }
                },
            };
            if keeps && PSEUDO.contains(&name.as_str()) && !is_key(&value) {
                return refuse(
                    written.at,
                    format!("{name} is a reserved pseudocolumn name; add an alias: {name} AS t"),
                );
            }
            if selected.iter().any(|known| known.name == name) {
                return refuse(*at, format!("duplicate column name {name}; add an alias: .. AS {name}_2"));
            }
            selected.push(ResultColumn { at: *at, name, value });
        }
        Ok(selected)
    }
}

/// Collects table function calls, whose results are appended after the row's own columns.
struct TableFunctionCalls {
    width: usize,
    found: Vec<(usize, Expr)>,
}

impl CallResolver for TableFunctionCalls {
    fn take(&mut self, compiler: &mut Compiler<'_>, written: &Expression) -> Result<Option<Expr>> {
        let Written::Call { name, .. } = &written.kind else { return Ok(None) };
        if !crate::functions::find(name).is_some_and(|function| function.makes_rows) {
            return Ok(None);
        }
        compiler.makes_rows = true;
        let rows = compiler.compile(written);
        compiler.makes_rows = false;
        let rows = rows?;
        self.found.push((written.at, rows.clone()));
        Ok(Some(Expr::column(self.width + self.found.len() - 1, rows.of)))
    }
}

impl Plan {
    /// Returns, for each key column, the index of the selected column that exposes it.
    pub(crate) fn selected_keys(&self, at: usize) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        for places in &self.keys {
            let shows = |place: &Expr| {
                let mut columns = self.columns.iter().enumerate().filter(|(_, column)| column.value == *place);
                columns.next().map(|(first, _)| (first, columns.next()))
            };
            match places.iter().find_map(shows) {
                Some((one, None)) => found.push(one),
                Some((one, Some((_, other)))) => {
                    let (one, name) = (&self.columns[one].name, &other.name);
                    return refuse(
                        other.at,
                        format!("{name} selects the key {one} a second time; use AS_VALUE({one}) AS {name}"),
                    );
                }
                None if places.is_empty() => {
                    return refuse(at, "the key has to be selected, too: add it to the query in brackets, and here");
                }
                None => {
                    let name = |place: &Expr| self.name_of(place);
                    let names: Vec<String> = places.iter().map(name).collect();
                    return refuse(at, format!("the select list must include the key: add {}", names.join(" or ")));
                }
            }
        }
        Ok(found)
    }

    fn name_of(&self, place: &Expr) -> String {
        let place = match (&self.group, &place.kind) {
            (Some(group), Kind::Column(at)) => group.by.get(*at).unwrap_or(place),
            _ => place,
        };
        match place.kind {
            Kind::Column(at) => match &self.relation.columns[at] {
                Column { table, name, .. } if !table.is_empty() && self.keys.iter().any(|places| places.len() > 1) => {
                    format!("{table}.{name}")
                }
                column => column.name.clone(),
            },
            _ if self.group.is_some() => "the GROUP BY expression".to_owned(),
            _ => "the PARTITION BY expression".to_owned(),
        }
    }

    /// Marks the source columns used by `evaluated` and by all earlier steps, so that only those are decoded.
    pub(crate) fn use_columns(&mut self, evaluated: Vec<Expr>) {
        let width = self.relation.columns.len();
        let mut used = vec![false; width];
        let mut note = |one: &Expr| {
            one.each_column(&mut |at| {
                if at < width {
                    used[at] = true;
                }
            });
        };
        self.filter.iter().chain(&self.rows).chain(self.partition.iter().flatten()).for_each(&mut note);
        match &self.group {
            Some(group) if group.is_keyed => group.calls.iter().flat_map(|call| &call.arguments).for_each(&mut note),
            Some(group) => {
                group.by.iter().chain(group.calls.iter().flat_map(|call| &call.arguments)).for_each(&mut note);
            }
            None => evaluated.iter().for_each(&mut note),
        }
        self.relation.use_columns(&used);
        self.evaluated = evaluated;
    }
}

/// Returns the source's key format, or `otherwise` if the source has no key.
pub(crate) fn key_format(from: Format, otherwise: Format) -> Format {
    if from == Format::None { otherwise } else { from }
}

/// Returns a row of `NULL` values.
pub(crate) fn empty_row(width: usize) -> Vec<Value> {
    vec![Value::Null; width]
}
