//! The relations and columns that a `FROM` clause provides.

use super::template;
use crate::columns::{PSEUDOCOLUMNS, quoted};
use crate::error::{BatchError, Result};
use crate::syntax::{MARKER_QUOTE, simple_name};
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
        (is_declared || (self.table_schema.is_some() && PSEUDOCOLUMNS.contains(&name)))
            .then(|| qualified(&self.name, name))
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
            Output::Unknown { relation, except } => {
                let object = |name: &String| ObjectName::from(vec![quoted(name)]);
                let opt_exclude = (!except.is_empty())
                    .then(|| ExcludeSelectItem::Multiple(except.iter().map(object).collect()));
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::ObjectName(object(&relation)),
                    WildcardAdditionalOptions {
                        opt_exclude,
                        ..WildcardAdditionalOptions::default()
                    },
                )
            }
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
        let (constraint, merge) = match operator {
            JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::Left(constraint)
            | JoinOperator::LeftOuter(constraint)
            | JoinOperator::CrossJoin(constraint) => (constraint, "$1"),
            JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => {
                (constraint, "$2")
            }
            JoinOperator::FullOuter(constraint) => (constraint, "coalesce($1, $2)"),
            _ => return Err(BatchError::unsupported("this kind of join")),
        };
        self.first_is_optional |= merge != "$1";
        if let Some(names) = self.shared_columns(&right, constraint)? {
            if names.len() > MAX_USING_COLUMNS {
                return Err(BatchError::too_complex(
                    "columns in USING",
                    MAX_USING_COLUMNS,
                ));
            }
            let (mut merged, mut equalities) = (Vec::new(), Vec::new());
            for name in names {
                let (a, b) = (
                    self.take_column(&name, "left")?,
                    right.take_column(&name, "right")?,
                );
                let expr = Box::new(template::expression(merge, &[&a, &b])?);
                merged.push(Output::Column {
                    name,
                    expr,
                    is_merged: true,
                });
                equalities.push(template::expression("$1 = $2", &[&a, &b])?);
            }
            merged.append(&mut self.outputs);
            self.outputs = merged;
            let and = |a, b| Expr::BinaryOp {
                left: Box::new(a),
                op: BinaryOperator::And,
                right: Box::new(b),
            };
            let condition = equalities
                .into_iter()
                .reduce(and)
                .map_or_else(|| template::expression("true", &[]), Ok)?;
            *constraint = JoinConstraint::On(condition);
        }
        self.append(right);
        Ok(if let JoinConstraint::On(condition) = constraint {
            Some(condition)
        } else {
            None
        })
    }

    /// Returns the columns that `USING` or `NATURAL` compares, or `None` for any other constraint.
    fn shared_columns(
        &self,
        right: &Scope,
        constraint: &JoinConstraint,
    ) -> Result<Option<Vec<String>>> {
        match constraint {
            JoinConstraint::Using(names) => {
                let names: Option<_> = names
                    .iter()
                    .map(|name| Some(simple_name(name)?.value.clone()))
                    .collect();
                names
                    .map(Some)
                    .ok_or_else(|| BatchError::new("42601", "USING takes unqualified column names"))
            }
            JoinConstraint::Natural => {
                if self
                    .outputs
                    .iter()
                    .chain(&right.outputs)
                    .any(|output| output.name().is_none())
                {
                    let message = "NATURAL JOIN requires a distinct name for each column; add aliases, or write USING";
                    return Err(BatchError::new("0A000", message));
                }
                let names = self
                    .outputs
                    .iter()
                    .filter_map(Output::name)
                    .filter(|name| right.has_column(name));
                Ok(Some(names.map(str::to_owned).collect()))
            }
            JoinConstraint::On(_) | JoinConstraint::None => Ok(None),
        }
    }

    /// Removes a column of `USING` from the expansion of `*`, and returns its value.
    fn take_column(&mut self, name: &str, side: &str) -> Result<Expr> {
        let matches: Vec<usize> = (0..self.outputs.len())
            .filter(|at| self.outputs[*at].name() == Some(name))
            .collect();
        if matches.len() > 1 {
            let message = format!(
                "column {name} of USING appears more than once on the {side} side; write ON"
            );
            return Err(BatchError::new("42702", message));
        }
        if let Some(Output::Column { expr, .. }) =
            matches.first().map(|at| self.outputs.remove(*at))
        {
            return Ok(*expr);
        }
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
            if let SelectItem::UnnamedExpr(Expr::CompoundFieldAccess { root, access_chain }) = &item
                && let [path @ .., AccessExpr::Subscript(Subscript::Index { index })] =
                    access_chain.as_slice()
                && matches!(index, Expr::Identifier(name) if name.quote_style == Some(MARKER_QUOTE))
            {
                let Some(fields) = self.struct_fields(root, path) else {
                    return Err(BatchError::unsupported(
                        "->* after anything but a struct column of a stream or table",
                    ));
                };
                for field in &fields {
                    let index = Expr::value(Value::DoubleQuotedString(field.name().clone()));
                    let access_chain = [
                        path,
                        &[AccessExpr::Subscript(Subscript::Index { index })][..],
                    ]
                    .concat();
                    let expr = Expr::CompoundFieldAccess {
                        root: root.clone(),
                        access_chain,
                    };
                    expanded.push(SelectItem::UnnamedExpr(expr));
                }
            } else {
                expanded.push(item);
            }
            check_column_count(&expanded)?;
        }
        Ok(expanded)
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
        let named = self
            .relations
            .iter()
            .find(|relation| names.len() > 1 && relation.name == names[0]);
        let relation = named.or_else(|| {
            self.relations
                .iter()
                .find(|relation| relation.column(names[0]).is_some())
        })?;
        for access in path {
            let AccessExpr::Subscript(Subscript::Index {
                index: Expr::Value(index),
            }) = access
            else {
                return None;
            };
            let Value::DoubleQuotedString(name) = &index.value else {
                return None;
            };
            names.push(name.as_str());
        }
        let mut fields = relation.table_schema.as_ref()?.fields();
        for name in names.into_iter().skip(usize::from(named.is_some())) {
            let DataType::Struct(inner) = fields.find(name)?.1.data_type() else {
                return None;
            };
            fields = inner;
        }
        Some(fields.clone())
    }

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
                    let table = &super::last_part(name)?.value;
                    let Some(relation) = self
                        .relations
                        .iter()
                        .find(|relation| relation.name == *table)
                    else {
                        return Err(BatchError::new(
                            "42P01",
                            format!("{table} in {table}.* is not in the FROM clause"),
                        ));
                    };
                    expanded.extend(relation.outputs().into_iter().map(Output::into_item));
                }
                _ => expanded.push(item),
            }
            check_column_count(&expanded)?;
        }
        Ok(expanded)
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
