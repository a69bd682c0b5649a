//! Array, map and struct constructors, and coercion of values to a common type.

use super::{Compiler, cast_to, parse_number};
use crate::ast::{Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
use crate::types::Type;

impl Compiler<'_> {
    pub(super) fn compile_field_access(
        &mut self,
        at: usize,
        a: &Expression,
        name: &str,
    ) -> Result<(ExprKind, Type)> {
        let a = self.compile(a)?;
        let Type::Struct(fields) = &a.ty else {
            return error_at(at, format!("-> requires a STRUCT, not {}", a.ty));
        };
        let name =
            crate::names::stored_name(name, |name| fields.iter().any(|(known, _)| known == name));
        let Some(found) = fields.iter().position(|(known, _)| *known == *name) else {
            let known: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
            return error_at(
                at,
                format!("unknown field {name}; available: {}", known.join(", ")),
            );
        };
        let ty = fields[found].1.clone();
        Ok((ExprKind::Field(Box::new(a), found), ty))
    }

    pub(super) fn compile_collection(&mut self, written: &Expression) -> Result<Expr> {
        let at = written.pos;
        let (kind, ty) = match &written.kind {
            Written::Array(items) => {
                let (items, ty) = self.compile_to_common_type(items)?;
                if ty == Type::Null {
                    return error_at(
                        at,
                        "cannot infer the array's type; add a typed element such as CAST(NULL AS INT)",
                    );
                }
                (ExprKind::Array(items), Type::array(ty))
            }
            Written::Map(pairs) => {
                let (keys, values): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
                let ((keys, key), (values, value)) = (
                    self.compile_to_common_type(&keys)?,
                    self.compile_to_common_type(&values)?,
                );
                if key == Type::Null || value == Type::Null {
                    return error_at(
                        at,
                        "cannot infer the map's type; add a typed entry such as MAP('a' := 1)",
                    );
                }
                (
                    ExprKind::Map(keys.into_iter().zip(values).collect()),
                    Type::map(key, value),
                )
            }
            Written::Struct(fields) => {
                let (mut names, mut values) = (Vec::new(), Vec::new());
                for (name, value) in fields {
                    let value = self.compile(value)?;
                    if names.iter().any(|(known, _)| known == name) {
                        return error_at(at, format!("duplicate field {name}"));
                    }
                    names.push((name.clone(), value.ty.clone()));
                    values.push(value);
                }
                (ExprKind::Struct(values), Type::Struct(names.into()))
            }
            _ => return error_at(at, "this expression is not allowed here"),
        };
        Ok(Expr { kind, ty })
    }

    /// Compiles an expression that is expected to have type `ty`. A string literal inside an array, map or struct is
    /// parsed as the corresponding element or field type of `ty`.
    pub(super) fn compile_with_type_hint(
        &mut self,
        written: &Expression,
        ty: &Type,
    ) -> Result<Expr> {
        let part = |parser: &mut Self, written: &Expression, ty: &Type| match &written.kind {
            Written::Text(text) if ty.is_number() || *ty == Type::Boolean => {
                parser.parse_string_literal(written.pos, text, ty)
            }
            _ => parser.compile_with_type_hint(written, ty),
        };
        match (&written.kind, ty) {
            (Written::Array(items), Type::Array(ty)) if !items.is_empty() => {
                let items = items
                    .iter()
                    .map(|item| part(self, item, ty))
                    .collect::<Result<Vec<_>>>()?;
                let common = items
                    .iter()
                    .try_fold(Type::Null, |common, item| common.common_supertype(&item.ty));
                match common.filter(|common| *common != Type::Null) {
                    Some(common) => {
                        let items = items
                            .into_iter()
                            .map(|item| cast_to(item, &common))
                            .collect();
                        Ok(Expr {
                            kind: ExprKind::Array(items),
                            ty: Type::array(common),
                        })
                    }
                    None => self.compile(written),
                }
            }
            (Written::Map(pairs), Type::Map(_, ty)) if !pairs.is_empty() => {
                let mut compiled = Vec::new();
                for (key, value) in pairs {
                    compiled.push((self.compile(key)?, part(self, value, ty)?));
                }
                let common =
                    compiled
                        .iter()
                        .try_fold((Type::Null, Type::Null), |(a, b), (key, value)| {
                            Some((a.common_supertype(&key.ty)?, b.common_supertype(&value.ty)?))
                        });
                let Some((key_of, value_of)) = common else {
                    return self.compile(written);
                };
                let compiled = compiled
                    .into_iter()
                    .map(|(key, value)| (cast_to(key, &key_of), cast_to(value, &value_of)));
                Ok(Expr {
                    kind: ExprKind::Map(compiled.collect()),
                    ty: Type::map(key_of, value_of),
                })
            }
            (Written::Struct(fields), Type::Struct(known)) => {
                let (mut names, mut values) = (Vec::new(), Vec::new());
                for (name, value) in fields {
                    let value = match known.iter().find(|(known, _)| known == name) {
                        Some((_, ty)) => part(self, value, ty)?,
                        None => self.compile(value)?,
                    };
                    names.push((name.clone(), value.ty.clone()));
                    values.push(value);
                }
                Ok(Expr {
                    kind: ExprKind::Struct(values),
                    ty: Type::Struct(names.into()),
                })
            }
            _ => self.compile(written),
        }
    }

    /// Compiles expressions and coerces them to a common type. String literals take the type of the other expressions.
    pub(super) fn compile_to_common_type(
        &mut self,
        written: &[Expression],
    ) -> Result<(Vec<Expr>, Type)> {
        let mut found = written
            .iter()
            .map(|item| self.compile(item))
            .collect::<Result<Vec<_>>>()?;
        let is_text = |written: &Expression| matches!(written.kind, Written::Text(_));
        let has_string = found
            .iter()
            .zip(written)
            .any(|(item, written)| item.ty == Type::String && !is_text(written));
        let mut ty = if has_string { Type::String } else { Type::Null };
        for (item, written) in found
            .iter_mut()
            .zip(written)
            .filter(|(_, written)| !is_text(written))
        {
            // If the list contains string expressions, cast its non-string literals to strings.
            if has_string && matches!(item.kind, ExprKind::Literal(_)) && item.ty != Type::Null {
                *item = cast_to(item.clone(), &Type::String);
            }
            let Some(common) = ty.common_supertype(&item.ty) else {
                return error_at(
                    written.pos,
                    format!(
                        "type mismatch: this value is {}, but the other values are {ty}; CAST them to the same type",
                        item.ty
                    ),
                );
            };
            ty = common;
        }
        for (item, written) in found.iter_mut().zip(written) {
            let Written::Text(text) = &written.kind else {
                continue;
            };
            match ty {
                Type::Null => ty = Type::String,
                Type::Int | Type::BigInt | Type::Decimal(..) => match parse_number(text) {
                    Some(number) => {
                        ty = ty.common_supertype(&number.ty).unwrap_or(ty);
                        *item = number;
                    }
                    None => return error_at(written.pos, format!("'{text}' is not a valid {ty}")),
                },
                Type::String => {}
                _ => *item = self.parse_string_literal(written.pos, text, &ty)?,
            }
        }
        Ok((
            found.into_iter().map(|item| cast_to(item, &ty)).collect(),
            ty,
        ))
    }
}
