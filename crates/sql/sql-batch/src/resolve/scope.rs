//! The relations and columns that a `FROM` clause provides.

use super::template;
use crate::columns::{PSEUDOCOLUMNS, quoted};
use crate::error::{BatchError, Result};
use crate::resolve::qualifiers::last_part;
use crate::syntax::{MARKER_QUOTE, accessed_field, simple_name};
use datafusion::arrow::datatypes::{DataType, Fields, SchemaRef};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, BinaryOperator, ExcludeSelectItem, Expr, JoinConstraint, JoinOperator, ObjectName,
    SelectItem, SelectItemQualifiedWildcardKind, Subscript, Value, WildcardAdditionalOptions,
};

/// Maximum number of columns in a `SELECT`, as in PostgreSQL.
const MAX_COLUMNS: usize = 1664;

/// Maximum number of columns in `USING`. Each adds a level to the join condition.
const MAX_USING_COLUMNS: usize = 100;

/// One item of a `FROM` clause.
pub(super) struct Relation {
    /// The alias, or else the name of the table.
    pub(super) name: String,
    /// The columns of `*`, or `None` if only DataFusion knows them. Such a relation has no hidden columns.
    pub(super) columns: Option<Vec<String>>,
    /// The schema, including the pseudocolumns, if the relation is a stream or table.
    pub(super) table_schema: Option<SchemaRef>,
}

impl Relation {
    /// Returns a reference to a column, if the relation is known to have it.
    pub(super) fn column(&self, name: &str) -> Option<Expr> {
        let is_declared = self.columns.iter().flatten().any(|column| column == name);
        let is_pseudocolumn = self.table_schema.is_some() && PSEUDOCOLUMNS.contains(&name);
        if is_declared || is_pseudocolumn {
            Some(qualified(&self.name, name))
        } else {
            None
        }
    }

    fn outputs(&self) -> Vec<Output> {
        let Some(columns) = &self.columns else {
            return vec![Output::Unknown {
                relation: self.name.clone(),
                except: Vec::new(),
            }];
        };
        let output = |name: &String| Output::Column {
            name: name.clone(),
            expr: Box::new(qualified(&self.name, name)),
            is_merged: false,
        };
        columns.iter().map(output).collect()
    }
}

/// A part of the expansion of `*`.
#[derive(Clone)]
enum Output {
    /// One column. `is_merged` is true for a column of `USING`.
    Column {
        name: String,
        expr: Box<Expr>,
        is_merged: bool,
    },
    /// All columns of a relation whose columns are unknown, except those that `USING` has merged.
    Unknown {
        relation: String,
        except: Vec<String>,
    },
}

impl Output {
    fn name(&self) -> Option<&str> {
        match self {
            Output::Column { name, .. } => Some(name.as_str()),
            Output::Unknown { .. } => None,
        }
    }

    fn into_item(self) -> SelectItem {
        match self {
            Output::Column {
                name,
                expr,
                is_merged: true,
            } => SelectItem::ExprWithAlias {
                expr: *expr,
                alias: quoted(&name),
            },
            Output::Column { expr, .. } => SelectItem::UnnamedExpr(*expr),
            Output::Unknown { relation, except } => wildcard_except(&relation, &except),
        }
    }
}

/// Returns `relation.*` without the columns `except`.
fn wildcard_except(relation: &str, except: &[String]) -> SelectItem {
    let object = |name: &str| ObjectName::from(vec![quoted(name)]);

    let mut options = WildcardAdditionalOptions::default();
    if !except.is_empty() {
        let columns = except.iter().map(|name| object(name)).collect();
        options.opt_exclude = Some(ExcludeSelectItem::Multiple(columns));
    }

    SelectItem::QualifiedWildcard(
        SelectItemQualifiedWildcardKind::ObjectName(object(relation)),
        options,
    )
}

/// The side of a join that provides the value of a column of `USING`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergedValue {
    Left,
    Right,
    Either,
}

impl MergedValue {
    /// Returns the value as SQL, in which `$1` is the left column and `$2` is the right one.
    fn template(self) -> &'static str {
        match self {
            MergedValue::Left => "$1",
            MergedValue::Right => "$2",
            MergedValue::Either => "coalesce($1, $2)",
        }
    }
}

#[derive(Default)]
pub(super) struct Scope {
    pub(super) relations: Vec<Relation>,
    /// The timestamps of the relations that `WITHIN` has joined. The latest is the timestamp of a joined row.
    pub(super) joined_times: Vec<Expr>,
    /// Whether a right or full join can produce rows that have no row of the first relation.
    pub(super) first_is_optional: bool,
    outputs: Vec<Output>,
}

impl Scope {
    pub(super) fn of(relation: Relation) -> Scope {
        Scope {
            outputs: relation.outputs(),
            relations: vec![relation],
            ..Scope::default()
        }
    }

    pub(super) fn append(&mut self, other: Scope) {
        if self.relations.is_empty() {
            *self = other;
        } else {
            self.relations.extend(other.relations);
            self.outputs.extend(other.outputs);
        }
    }

    /// Adds the right side of a join, and replaces `USING` and `NATURAL` with `ON`. Returns the `ON` condition.
    pub(super) fn join<'a>(
        &mut self,
        mut right: Scope,
        operator: &'a mut JoinOperator,
    ) -> Result<Option<&'a mut Expr>> {
        let (constraint, merged_value) = match operator {
            JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::Left(constraint)
            | JoinOperator::LeftOuter(constraint)
            | JoinOperator::CrossJoin(constraint) => (constraint, MergedValue::Left),
            JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => {
                (constraint, MergedValue::Right)
            }
            JoinOperator::FullOuter(constraint) => (constraint, MergedValue::Either),
            _ => return Err(BatchError::unsupported("this kind of join")),
        };
        if merged_value != MergedValue::Left {
            self.first_is_optional = true;
        }

        if let Some(names) = self.shared_columns(&right, constraint)? {
            let condition = self.merge_columns(&mut right, names, merged_value)?;
            *constraint = JoinConstraint::On(condition);
        }
        self.append(right);

        match constraint {
            JoinConstraint::On(condition) => Ok(Some(condition)),
            _ => Ok(None),
        }
    }

    /// Replaces the columns `names` of both sides with one column each at the start of `*`. Returns the condition that
    /// they are equal.
    fn merge_columns(
        &mut self,
        right: &mut Scope,
        names: Vec<String>,
        merged_value: MergedValue,
    ) -> Result<Expr> {
        if names.len() > MAX_USING_COLUMNS {
            return Err(BatchError::too_complex(
                "columns in USING",
                MAX_USING_COLUMNS,
            ));
        }

        let mut merged = Vec::new();
        let mut equalities = Vec::new();
        for name in names {
            let left_value = self.take_column(&name, "left")?;
            let right_value = right.take_column(&name, "right")?;
            let values = [&left_value, &right_value];

            let expr = Box::new(template::expression(merged_value.template(), &values)?);
            merged.push(Output::Column {
                name,
                expr,
                is_merged: true,
            });
            equalities.push(template::expression("$1 = $2", &values)?);
        }
        merged.append(&mut self.outputs);
        self.outputs = merged;

        match equalities.into_iter().reduce(and) {
            Some(condition) => Ok(condition),
            // A `NATURAL` join without shared columns is a cross join.
            None => template::expression("true", &[]),
        }
    }

    /// Returns the columns that `USING` or `NATURAL` compares, or `None` for any other constraint.
    fn shared_columns(
        &self,
        right: &Scope,
        constraint: &JoinConstraint,
    ) -> Result<Option<Vec<String>>> {
        match constraint {
            JoinConstraint::Using(names) => using_columns(names).map(Some),
            JoinConstraint::Natural => self.natural_columns(right).map(Some),
            JoinConstraint::On(_) | JoinConstraint::None => Ok(None),
        }
    }

    /// Returns the names that both sides have. Fails unless the columns of both sides are known.
    fn natural_columns(&self, right: &Scope) -> Result<Vec<String>> {
        let mut outputs = self.outputs.iter().chain(&right.outputs);
        if outputs.any(|output| output.name().is_none()) {
            let message = "NATURAL JOIN requires a distinct name for each column; \
                           add aliases, or write USING";
            return Err(BatchError::new("0A000", message));
        }

        let names = self
            .outputs
            .iter()
            .filter_map(Output::name)
            .filter(|name| right.has_column(name));
        Ok(names.map(str::to_owned).collect())
    }

    /// Removes a column of `USING` from the expansion of `*`, and returns its value.
    fn take_column(&mut self, name: &str, side: &str) -> Result<Expr> {
        let matches: Vec<usize> = (0..self.outputs.len())
            .filter(|index| self.outputs[*index].name() == Some(name))
            .collect();
        if matches.len() > 1 {
            let message = format!(
                "column {name} of USING appears more than once on the {side} side; write ON"
            );
            return Err(BatchError::new("42702", message));
        }

        if let Some(&index) = matches.first()
            && let Output::Column { expr, .. } = self.outputs.remove(index)
        {
            return Ok(*expr);
        }

        // If the columns of exactly one relation are unknown, the column can only be one of them.
        let mut unknown = self
            .outputs
            .iter_mut()
            .filter(|output| output.name().is_none());
        if let (Some(Output::Unknown { relation, except }), None) = (unknown.next(), unknown.next())
        {
            except.push(name.to_owned());
            return Ok(qualified(relation, name));
        }

        Err(BatchError::new(
            "42703",
            format!("column {name} of USING does not exist on the {side} side"),
        ))
    }

    pub(super) fn has_column(&self, name: &str) -> bool {
        self.outputs
            .iter()
            .any(|output| output.name() == Some(name))
    }

    /// Returns the value of an unqualified name that refers to a column of `USING`.
    pub(super) fn merged_column(&self, name: &str) -> Option<&Expr> {
        let mut matches = self
            .outputs
            .iter()
            .filter(|output| output.name() == Some(name));
        match (matches.next(), matches.next()) {
            (
                Some(Output::Column {
                    expr,
                    is_merged: true,
                    ..
                }),
                None,
            ) => Some(&**expr),
            _ => None,
        }
    }

    /// Returns a column of the first relation.
    pub(super) fn first_column(&self, name: &str) -> Option<Expr> {
        self.relations.first()?.column(name)
    }

    /// Replaces each `s->*` with the fields of the struct `s`.
    pub(super) fn expand_struct_wildcards(
        &self,
        items: Vec<SelectItem>,
    ) -> Result<Vec<SelectItem>> {
        let mut expanded = Vec::new();
        for item in items {
            match struct_wildcard(&item) {
                Some((root, path)) => expanded.extend(self.select_fields(root, path)?),
                None => expanded.push(item),
            }
            check_column_count(&expanded)?;
        }
        Ok(expanded)
    }

    /// Returns a select item for each field of the struct that `path` leads to from `root`.
    fn select_fields(&self, root: &Expr, path: &[AccessExpr]) -> Result<Vec<SelectItem>> {
        let Some(fields) = self.struct_fields(root, path) else {
            return Err(BatchError::unsupported(
                "->* after anything but a struct column of a stream or table",
            ));
        };

        let mut items = Vec::new();
        for field in &fields {
            let index = Expr::value(Value::DoubleQuotedString(field.name().clone()));
            let mut access_chain = path.to_vec();
            access_chain.push(AccessExpr::Subscript(Subscript::Index { index }));
            items.push(SelectItem::UnnamedExpr(Expr::CompoundFieldAccess {
                root: Box::new(root.clone()),
                access_chain,
            }));
        }
        Ok(items)
    }

    /// Returns the fields of a struct that is a column of a stream or table, or is nested in such a column.
    fn struct_fields(&self, root: &Expr, path: &[AccessExpr]) -> Option<Fields> {
        let mut names: Vec<&str> = match root {
            Expr::Identifier(name) => vec![name.value.as_str()],
            Expr::CompoundIdentifier(parts) => {
                parts.iter().map(|part| part.value.as_str()).collect()
            }
            _ => return None,
        };

        let relation = self.take_relation(&mut names)?;
        for access in path {
            names.push(accessed_field(access)?);
        }

        let mut fields = relation.table_schema.as_ref()?.fields();
        for name in names {
            let (_, field) = fields.find(name)?;
            let DataType::Struct(inner) = field.data_type() else {
                return None;
            };
            fields = inner;
        }
        Some(fields.clone())
    }

    /// Returns the relation of the column reference `names`. Removes the first name if it is that of the relation.
    fn take_relation(&self, names: &mut Vec<&str>) -> Option<&Relation> {
        let first = names[0];
        if names.len() > 1
            && let Some(relation) = self
                .relations
                .iter()
                .find(|relation| relation.name == first)
        {
            names.remove(0);
            return Some(relation);
        }

        self.relations
            .iter()
            .find(|relation| relation.column(first).is_some())
    }

    /// Replaces each `*` and `t.*` with the columns that it stands for.
    pub(super) fn expand_wildcards(&self, items: Vec<SelectItem>) -> Result<Vec<SelectItem>> {
        let mut expanded = Vec::new();
        for item in items {
            match &item {
                SelectItem::Wildcard(_) if !self.relations.is_empty() => {
                    expanded.extend(self.outputs.iter().cloned().map(Output::into_item));
                }
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(name),
                    _,
                ) => {
                    let relation = self.wildcard_relation(name)?;
                    expanded.extend(relation.outputs().into_iter().map(Output::into_item));
                }
                _ => expanded.push(item),
            }
            check_column_count(&expanded)?;
        }

        Ok(expanded)
    }

    fn wildcard_relation(&self, qualifier: &ObjectName) -> Result<&Relation> {
        let table = &last_part(qualifier)?.value;
        let relation = self
            .relations
            .iter()
            .find(|relation| relation.name == *table);
        relation.ok_or_else(|| {
            let message = format!("{table} in {table}.* is not in the FROM clause");
            BatchError::new("42P01", message)
        })
    }
}

fn and(left: Expr, right: Expr) -> Expr {
    Expr::BinaryOp {
        left: Box::new(left),
        op: BinaryOperator::And,
        right: Box::new(right),
    }
}

fn using_columns(names: &[ObjectName]) -> Result<Vec<String>> {
    let column = |name: &ObjectName| match simple_name(name) {
        Some(name) => Ok(name.value.clone()),
        None => Err(BatchError::new(
            "42601",
            "USING takes unqualified column names",
        )),
    };
    names.iter().map(column).collect()
}

/// Returns the root of `s` and the accesses that follow it, if `item` is `s->*`.
fn struct_wildcard(item: &SelectItem) -> Option<(&Expr, &[AccessExpr])> {
    if let SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { root, access_chain }) = &item
        && let [path @ .., AccessExpr::Subscript(Subscript::Index { index })] =
            access_chain.as_slice()
        && matches!(index, Expr::Identifier(name) if name.quote_style == Some(MARKER_QUOTE))
    {
        Some((root, path))
    } else {
        None
    }
}

fn check_column_count(items: &[SelectItem]) -> Result<()> {
    if items.len() > MAX_COLUMNS {
        return Err(BatchError::new(
            "54011",
            format!("a SELECT can have at most {MAX_COLUMNS} columns"),
        ));
    }
    Ok(())
}

pub(super) fn qualified(relation: &str, column: &str) -> Expr {
    Expr::CompoundIdentifier(vec![quoted(relation), quoted(column)])
}
