//! Infers columns from registered schemas, and parses the options that select a schema.

use super::{Declared, Options, PSEUDO};
use crate::ast::Role;
use crate::error::{Refused, Result, refuse};
use crate::formats::{
    Case, Codec, Field, Format, Layout, PROTOBUF, PROTOBUF_NOSR, Registry, SchemaOptions, Shape, Side, field_of,
    is_name,
};
use crate::types::Type;
use std::sync::Arc;

impl Options {
    /// Parses the schema options for keys or values, rejecting those that do not apply to the format.
    pub(crate) fn schema(&self, side: Side, format: Format) -> Result<SchemaOptions> {
        let [id, full_name, nulls] = side.schema_options();
        let name = format.name();
        let is_protobuf = [PROTOBUF, PROTOBUF_NOSR].contains(&name);
        for (option, applies) in
            [(id, format.needs_registry()), (full_name, is_protobuf || name == "AVRO"), (nulls, is_protobuf)]
        {
            if !applies && self.text(option).is_some() {
                return refuse(self.place(option), format!("{option} means nothing in {name}; leave it out"));
            }
        }
        if self.text(full_name).is_some_and(|name| !name.split('.').all(|part| !part.is_empty() && is_name(part))) {
            return refuse(self.place(full_name), format!("{full_name} must be a name such as 'com.example.Order'"));
        }
        let has_wrappers = match self.text(nulls).map(str::to_uppercase).as_deref() {
            None | Some("OPTIONAL") => false,
            Some("WRAPPER") => true,
            Some(_) => return refuse(self.place(nulls), format!("{nulls} must be 'OPTIONAL' or 'WRAPPER'")),
        };
        Ok(SchemaOptions { id: self.number(id)?, full_name: self.text(full_name).map(str::to_owned), has_wrappers })
    }
}

/// The registry subject for a topic's keys or values, with the statement's options.
pub(crate) struct Subject<'a> {
    pub(crate) registry: &'a Registry,
    pub(crate) options: &'a Options,
    pub(crate) topic: &'a str,
    pub(crate) side: Side,
    pub(crate) format: Format,
}

impl Subject<'_> {
    /// Adds the columns of the schema, if the statement declares none for this side and there is a schema.
    pub(super) fn infer(&self, columns: &mut Vec<Declared>) -> Result<()> {
        let role = if self.side == Side::Key { Role::Key } else { Role::Value };
        let (option, has_id) = (self.id_option(), self.options.text(self.id_option()).is_some());
        if columns.iter().any(|column| column.role == role) {
            let why = format!("the schema of {option} declares these columns; leave out {option}, or the columns");
            return if has_id { refuse(self.at(), why) } else { Ok(()) };
        }
        let Some(codec) = self.codec()? else { return Ok(()) };
        // ksqlDB preserves the case of field names if the schema is selected by ID.
        let of = codec.shape.to_type(if has_id { Case::Exact } else { Case::Upper });
        for (name, of) in self.columns(of)? {
            let is_free = !PSEUDO.contains(&name.as_str()) && !columns.iter().any(|known| known.name == name);
            match (is_free, self.side) {
                (true, _) => columns.push(Declared { name, of, role: role.clone() }),
                (false, Side::Key) => {
                    let fix = "declare the key columns with KEY or PRIMARY KEY";
                    return refuse(self.at(), format!("the key's schema has {name}, and that name is taken; {fix}"));
                }
                // Values often repeat their key; the column is then read from the key.
                (false, Side::Value) => {}
            }
        }
        columns.sort_by_key(|column| column.role != Role::Key);
        Ok(())
    }

    /// Converts a schema's type to columns. A key is one column, except in Protobuf. A value has one column per field,
    /// unless it is unwrapped.
    fn columns(&self, of: Type) -> Result<Vec<(String, Type)>> {
        let is_unwrapped =
            self.options.text("WRAP_SINGLE_VALUE").is_some_and(|text| text.eq_ignore_ascii_case("false"));
        match (self.side, of) {
            (Side::Key, of) if self.format.name() != PROTOBUF => Ok(vec![("ROWKEY".to_owned(), of)]),
            (Side::Value, of) if is_unwrapped => Ok(vec![("ROWVAL".to_owned(), of)]),
            (_, Type::Struct(fields)) => Ok(fields.to_vec()),
            (_, of) => {
                let fix = "set WRAP_SINGLE_VALUE = false to read it as the column ROWVAL";
                refuse(self.at(), format!("the values of {} are {of}, which has no fields; {fix}", self.topic))
            }
        }
    }

    /// Rejects a query whose results do not match the schema ID that the statement specifies.
    pub(crate) fn check_fit(&self, layout: &Layout) -> Result<()> {
        let option = self.id_option();
        let Some(codec) = self.options.text(option).map(|_| self.codec()).transpose()?.flatten() else { return Ok(()) };
        let written = match &layout.columns[..] {
            [(_, of)] if !layout.is_wrapped => of.clone(),
            columns => Type::Struct(columns.into()),
        };
        if fits(&written, &codec.shape) {
            return Ok(());
        }
        let wanted = codec.shape.to_type(Case::Exact);
        let fix = "select the fields of the schema, with its names and types";
        refuse(self.at(), format!("the schema of {option} has {wanted}, but the query produces {written}; {fix}"))
    }

    fn codec(&self) -> Result<Option<Arc<Codec>>> {
        if !self.format.needs_registry() {
            return Ok(None);
        }
        let (subject, options) = (self.side.subject(self.topic), self.options.schema(self.side, self.format)?);
        let found = self.registry.declared(&subject, &options).map_err(|why| Refused::new(self.at(), why))?;
        match found.as_ref().map(|codec| codec.format()).filter(|found| *found != self.format.name()) {
            Some(found) => {
                let option = format!("{}_FORMAT", self.side.name().to_uppercase());
                refuse(self.at(), format!("the schema of {subject} has format {found}; set {option} = '{found}'"))
            }
            None => Ok(found),
        }
    }

    fn id_option(&self) -> &'static str {
        self.side.schema_options()[0]
    }

    fn at(&self) -> usize {
        self.options.place(self.id_option())
    }
}

/// Returns whether every value of type `of` can be written in `shape`.
fn fits(of: &Type, shape: &Shape) -> bool {
    match (of, shape) {
        (_, Shape::Json) => true,
        (Type::Array(of), Shape::Array(item)) | (Type::Map(_, of), Shape::Map(_, item)) => fits(of, item),
        (Type::Map(key, value), Shape::Array(entry)) => fits(&Type::map_entry(key, value), entry),
        (Type::Struct(columns), Shape::Record(fields)) => {
            let places: Vec<Option<usize>> = columns.iter().map(|(name, _)| field_of(fields, name)).collect();
            let has_field =
                |((_, of), at): (&(String, Type), &Option<usize>)| at.is_some_and(|at| fits(of, &fields[at].shape));
            let has_value =
                |(at, field): (usize, &Field)| field.is_nullable || field.has_default || places.contains(&Some(at));
            columns.iter().zip(&places).all(has_field) && fields.iter().enumerate().all(has_value)
        }
        (_, Shape::Scalar(field)) => of == field || of.is_number() && crate::cast::is_implicit(of, field),
        (_, Shape::Array(_) | Shape::Map(..) | Shape::Record(_)) => false,
    }
}
