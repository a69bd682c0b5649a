//! Array, map and struct constructors, access to their elements, and coercion of values to a common type.

use super::{Compiler, cast_to, parse_number};
use crate::ast::{Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
use crate::types::Type;

impl Compiler<'_> {
    /// Compiles `value[index]`, which selects an item of an array or the value of a key in a map.
    pub(super) fn compile_subscript(
        &mut self,
        at: usize,
        value: &Expression,
        index: &Expression,
    ) -> Result<(ExprKind, Type)> {
        let value = self.compile(value)?;

        match value.ty.clone() {
            Type::Array(item_type) => {
                let position = self.compile(index)?;
                if !matches!(position.ty, Type::Int | Type::BigInt) {
                    let message = format!("an array index must be an integer, not {}", position.ty);
                    return error_at(index.pos, message);
                }

                let kind = ExprKind::Item(Box::new(value), Box::new(position));
                Ok((kind, (*item_type).clone()))
            }
            Type::Map(key_type, value_type) => {
                let key = self.compile_as_type(index, &key_type)?;

                let kind = ExprKind::Entry(Box::new(value), Box::new(key));
                Ok((kind, (*value_type).clone()))
            }
            ty => error_at(
                at,
                format!("a subscript [..] requires an ARRAY or a MAP, not {ty}"),
            ),
        }
    }

    pub(super) fn compile_field_access(
        &mut self,
        at: usize,
        parent: &Expression,
        name: &str,
    ) -> Result<(ExprKind, Type)> {
        let parent = self.compile(parent)?;
        let Type::Struct(fields) = &parent.ty else {
            return error_at(at, format!("-> requires a STRUCT, not {}", parent.ty));
        };

        let field_names: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
        let name = crate::names::stored_name(name, |name| field_names.contains(&name));
        let Some(index) = field_names.iter().position(|field| **field == *name) else {
            let available = field_names.join(", ");
            return error_at(at, format!("unknown field {name}; available: {available}"));
        };

        let (_, field_type) = fields[index].clone();
        Ok((ExprKind::Field(Box::new(parent), index), field_type))
    }

    pub(super) fn compile_collection(&mut self, written: &Expression) -> Result<Expr> {
        let at = written.pos;
        match &written.kind {
            Written::Array(items) => self.compile_array(at, items),
            Written::Map(pairs) => self.compile_map(at, pairs),
            Written::Struct(fields) => self.compile_struct(at, fields),
            _ => error_at(at, "this expression is not allowed here"),
        }
    }

    fn compile_array(&mut self, at: usize, items: &[Expression]) -> Result<Expr> {
        let (items, item_type) = self.compile_to_common_type(items)?;
        if item_type == Type::Null {
            return error_at(
                at,
                "cannot infer the array's type; add a typed element such as CAST(NULL AS INT)",
            );
        }

        Ok(Expr {
            kind: ExprKind::Array(items),
            ty: Type::array(item_type),
        })
    }

    fn compile_map(&mut self, at: usize, pairs: &[(Expression, Expression)]) -> Result<Expr> {
        let (keys, values): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
        let (keys, key_type) = self.compile_to_common_type(&keys)?;
        let (values, value_type) = self.compile_to_common_type(&values)?;
        if key_type == Type::Null || value_type == Type::Null {
            return error_at(
                at,
                "cannot infer the map's type; add a typed entry such as MAP('a' := 1)",
            );
        }

        Ok(Expr {
            kind: ExprKind::Map(keys.into_iter().zip(values).collect()),
            ty: Type::map(key_type, value_type),
        })
    }

    fn compile_struct(&mut self, at: usize, fields: &[(String, Expression)]) -> Result<Expr> {
        let mut field_types = Vec::new();
        let mut values = Vec::new();
        for (name, value) in fields {
            let value = self.compile(value)?;
            if field_types.iter().any(|(earlier, _)| earlier == name) {
                return error_at(at, format!("duplicate field {name}"));
            }

            field_types.push((name.clone(), value.ty.clone()));
            values.push(value);
        }

        Ok(Expr {
            kind: ExprKind::Struct(values),
            ty: Type::Struct(field_types.into()),
        })
    }

    /// Compiles an expression that is expected to have type `ty`. A string literal inside an array, map or struct is
    /// parsed as the corresponding element or field type of `ty`.
    pub(super) fn compile_with_type_hint(
        &mut self,
        written: &Expression,
        ty: &Type,
    ) -> Result<Expr> {
        let hinted = match (&written.kind, ty) {
            (Written::Array(items), Type::Array(item_type)) if !items.is_empty() => {
                self.compile_hinted_array(items, item_type)?
            }
            (Written::Map(pairs), Type::Map(_, value_type)) if !pairs.is_empty() => {
                self.compile_hinted_map(pairs, value_type)?
            }
            (Written::Struct(fields), Type::Struct(field_types)) => {
                Some(self.compile_hinted_struct(fields, field_types)?)
            }
            _ => None,
        };

        match hinted {
            Some(compiled) => Ok(compiled),
            None => self.compile(written),
        }
    }

    /// Compiles an array with a hint for its items. Returns `None` if they have no common type or are all `NULL`.
    fn compile_hinted_array(
        &mut self,
        written: &[Expression],
        hint: &Type,
    ) -> Result<Option<Expr>> {
        let mut items = Vec::new();
        for item in written {
            items.push(self.compile_hinted_element(item, hint)?);
        }

        let item_type = match common_type(&items) {
            None | Some(Type::Null) => return Ok(None),
            Some(item_type) => item_type,
        };

        Ok(Some(Expr {
            kind: ExprKind::Array(cast_all(items, &item_type)),
            ty: Type::array(item_type),
        }))
    }

    /// Compiles a map with a hint for its values. Returns `None` if its keys or its values have no common type.
    fn compile_hinted_map(
        &mut self,
        pairs: &[(Expression, Expression)],
        hint: &Type,
    ) -> Result<Option<Expr>> {
        let mut keys = Vec::new();
        let mut values = Vec::new();
        for (key, value) in pairs {
            keys.push(self.compile(key)?);
            values.push(self.compile_hinted_element(value, hint)?);
        }

        let (Some(key_type), Some(value_type)) = (common_type(&keys), common_type(&values)) else {
            return Ok(None);
        };

        let keys = cast_all(keys, &key_type);
        let values = cast_all(values, &value_type);
        Ok(Some(Expr {
            kind: ExprKind::Map(keys.into_iter().zip(values).collect()),
            ty: Type::map(key_type, value_type),
        }))
    }

    fn compile_hinted_struct(
        &mut self,
        fields: &[(String, Expression)],
        hints: &[(String, Type)],
    ) -> Result<Expr> {
        let mut field_types = Vec::new();
        let mut values = Vec::new();
        for (name, value) in fields {
            let value = match hints.iter().find(|(hint_name, _)| hint_name == name) {
                Some((_, hint)) => self.compile_hinted_element(value, hint)?,
                None => self.compile(value)?,
            };
            field_types.push((name.clone(), value.ty.clone()));
            values.push(value);
        }

        Ok(Expr {
            kind: ExprKind::Struct(values),
            ty: Type::Struct(field_types.into()),
        })
    }

    fn compile_hinted_element(&mut self, written: &Expression, hint: &Type) -> Result<Expr> {
        match &written.kind {
            Written::Text(text) if hint.is_number() || *hint == Type::Boolean => {
                self.parse_string_literal(written.pos, text, hint)
            }
            _ => self.compile_with_type_hint(written, hint),
        }
    }

    /// Compiles expressions and coerces them to a common type. String literals take the type of the other expressions.
    pub(super) fn compile_to_common_type(
        &mut self,
        written: &[Expression],
    ) -> Result<(Vec<Expr>, Type)> {
        let mut items = Vec::new();
        for item in written {
            items.push(self.compile(item)?);
        }

        let mut ty = unify_typed_items(&mut items, written)?;

        for (item, written) in items.iter_mut().zip(written) {
            if let Written::Text(text) = &written.kind {
                ty = self.adapt_string_literal(written.pos, text, item, ty)?;
            }
        }

        Ok((cast_all(items, &ty), ty))
    }

    /// Converts `item`, which is the string literal `text`, to suit values of type `ty`. Returns their common type,
    /// which is wider than `ty` if the literal is a number that needs it.
    fn adapt_string_literal(
        &self,
        at: usize,
        text: &str,
        item: &mut Expr,
        ty: Type,
    ) -> Result<Type> {
        match ty {
            Type::Null | Type::String => Ok(Type::String),
            Type::Int | Type::BigInt | Type::Decimal(..) => {
                let Some(number) = parse_number(text) else {
                    return error_at(at, format!("'{text}' is not a valid {ty}"));
                };
                *item = number;
                Ok(ty.common_supertype(&item.ty).unwrap_or(ty))
            }
            _ => {
                *item = self.parse_string_literal(at, text, &ty)?;
                Ok(ty)
            }
        }
    }
}

/// Returns the common type of the items that are not string literals. `written` is the source of each item. If one of
/// these items is a string, the literals among them are cast to strings.
fn unify_typed_items(items: &mut [Expr], written: &[Expression]) -> Result<Type> {
    let has_string = items
        .iter()
        .zip(written)
        .any(|(item, written)| item.ty == Type::String && !is_string_literal(written));

    let mut ty = if has_string { Type::String } else { Type::Null };
    for (item, written) in items.iter_mut().zip(written) {
        if is_string_literal(written) {
            continue;
        }

        let is_non_null_literal =
            matches!(item.kind, ExprKind::Literal(_)) && item.ty != Type::Null;
        if has_string && is_non_null_literal {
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

    Ok(ty)
}

fn is_string_literal(written: &Expression) -> bool {
    matches!(written.kind, Written::Text(_))
}

fn common_type(items: &[Expr]) -> Option<Type> {
    items
        .iter()
        .try_fold(Type::Null, |common, item| common.common_supertype(&item.ty))
}

fn cast_all(items: Vec<Expr>, to: &Type) -> Vec<Expr> {
    items.into_iter().map(|item| cast_to(item, to)).collect()
}
