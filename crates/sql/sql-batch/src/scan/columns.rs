//! The columns of a topic's table, and where their values come from.

use crate::columns::{DUPLICATE_SEPARATOR, PSEUDOCOLUMNS, arrow_type, batch_name};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::error::Result;
use sql_planner::{Source, Type};
use std::sync::Arc;

/// A column that a scan can produce.
#[derive(Clone, Debug)]
pub(super) struct ScanColumn {
    pub(super) name: String,
    /// The type in a record.
    pub(super) ty: Type,
    /// The type in a batch. For a column of a view, it can be more exact than `ty`.
    pub(super) data_type: DataType,
    pub(super) origin: Origin,
    /// The position among the columns of a view, if it is one of them.
    pub(super) view_position: Option<usize>,
}

/// All columns of a stream or table.
pub(super) struct SourceColumns {
    /// The columns that `*` selects, followed by the pseudocolumns.
    pub(super) columns: Vec<ScanColumn>,
    pub(super) visible_count: usize,
}

/// The part of a record from which a column is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A key column, by its position among the declared columns.
    Key(usize),
    /// A value or header column, by its position among the declared columns.
    Declared(usize),
    WindowStart,
    WindowEnd,
    /// The `TIMESTAMP` column if the source has one, and otherwise the record timestamp.
    RowTime,
    Partition,
    Offset,
    RecordTimestamp,
    /// The key in a form in which equal keys have equal bytes.
    CanonicalKey,
    IsTombstone,
}

impl ScanColumn {
    pub(super) fn new(name: &str, ty: Type, origin: Origin) -> ScanColumn {
        ScanColumn {
            name: name.to_owned(),
            data_type: arrow_type(&ty),
            ty,
            origin,
            view_position: None,
        }
    }
}

impl SourceColumns {
    /// Returns the visible columns of `source`, followed by its pseudocolumns.
    pub(super) fn of(source: &Source) -> Result<SourceColumns, ArrowError> {
        let mut columns = match source.view_columns() {
            Some(_) => columns_of_view(source)?,
            None => declared_columns(source),
        };
        let visible_count = columns.len();

        let [time, partition, offset] = PSEUDOCOLUMNS;
        for pseudocolumn in [
            ScanColumn::new(time, Type::BigInt, Origin::RowTime),
            ScanColumn::new(partition, Type::Int, Origin::Partition),
            ScanColumn::new(offset, Type::BigInt, Origin::Offset),
        ] {
            // A view can select a pseudocolumn of its source, which then hides its own.
            if !columns
                .iter()
                .any(|column| column.name == pseudocolumn.name)
            {
                columns.push(pseudocolumn);
            }
        }

        Ok(SourceColumns {
            columns,
            visible_count,
        })
    }
}

/// Returns the names and types of the columns that `*` selects from a stream or table.
///
/// # Errors
///
/// Fails if a view has a type that this version does not know.
pub fn visible_fields(source: &Source) -> Result<Vec<Field>, ArrowError> {
    let all = SourceColumns::of(source)?;

    Ok(all.columns[..all.visible_count]
        .iter()
        .map(field_of)
        .collect())
}

pub(super) fn fields_in_order(source: &Source) -> Vec<ScanColumn> {
    let mut columns = Vec::new();

    for (field, (name, ty, is_key)) in source.fields().enumerate() {
        let origin = if is_key {
            Origin::Key(field)
        } else {
            Origin::Declared(field)
        };
        columns.push(ScanColumn::new(&batch_name(name), ty.clone(), origin));
    }
    columns
}

/// Returns the key, the window, the value and then the headers.
pub(super) fn declared_columns(source: &Source) -> Vec<ScanColumn> {
    let mut columns = fields_in_order(source);
    columns.sort_by_key(
        |column| matches!(column.origin, Origin::Declared(field) if source.is_header_column(field)),
    );

    if source.is_windowed() {
        let bounds = [
            ScanColumn::new("windowstart", Type::BigInt, Origin::WindowStart),
            ScanColumn::new("windowend", Type::BigInt, Origin::WindowEnd),
        ];
        let key_count = source.key_column_count();
        columns.splice(key_count..key_count, bounds);
    }
    columns
}

/// Returns the columns of a materialized view in the order of its query, each with a unique name.
pub(super) fn columns_of_view(view: &Source) -> Result<Vec<ScanColumn>, ArrowError> {
    let fields = fields_in_order(view);
    let view_columns = view.view_columns().unwrap_or_default();
    let names: Vec<String> = view_columns
        .iter()
        .map(|column| batch_name(&column.name))
        .collect();

    let mut columns = Vec::new();
    for (position, data_type) in view_types(view)?.into_iter().enumerate() {
        let name = &names[position];

        // `*` selects the columns that share a name, but the name itself is ambiguous.
        let name = if names[..position].contains(name) {
            format!("{name}{DUPLICATE_SEPARATOR}view {position}")
        } else if names[position + 1..].contains(name) {
            format!("{name}{DUPLICATE_SEPARATOR}")
        } else {
            name.clone()
        };

        columns.push(ScanColumn {
            name,
            data_type,
            view_position: Some(position),
            ..fields[view_columns[position].field].clone()
        });
    }
    Ok(columns)
}

/// Returns the types of the columns of a view, or nothing for any other stream or table.
pub(super) fn view_types(source: &Source) -> Result<Vec<DataType>, ArrowError> {
    let columns = source.view_columns().unwrap_or_default();

    columns
        .iter()
        .map(|column| column.exact_type.parse())
        .collect()
}

pub(super) fn field_of(column: &ScanColumn) -> Field {
    Field::new(column.name.as_str(), column.data_type.clone(), true)
}

pub(super) fn schema_of(columns: &[ScanColumn]) -> SchemaRef {
    Arc::new(Schema::new(
        columns.iter().map(field_of).collect::<Vec<_>>(),
    ))
}
