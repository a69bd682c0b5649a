//! Array, map and struct constructors, and coercion of values to a common type.

use super::{Compiler, cast_to, number_in};
use crate::ast::{Expression, Kind as Written};
use crate::error::{Result, refuse};
use crate::expr::{Expr, Kind};
use crate::types::Type;

impl Compiler<'_> {
    pub(super) fn field(&mut self, at: usize, a: &Expression, name: &str) -> Result<(Kind, Type)> {
        let a = self.compile(a)?;
        let Type::Struct(fields) = &a.of else {
            return refuse(at, format!("-> requires a STRUCT, not {}", a.of));
        };
        let Some(found) = fields.iter().position(|(known, _)| known == name) else {
            let known: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
            return refuse(at, format!("there is no field {name}; there are {}", known.join(", ")));
        };
        let of = fields[found].1.clone();
        Ok((Kind::Field(Box::new(a), found), of))
    }

    pub(super) fn collection(&mut self, written: &Expression) -> Result<Expr> {
        let at = written.at;
        let (kind, of) = match &written.kind {
            Written::Array(items) => {
                let (items, of) = self.alike(items)?;
                if of == Type::Null {
                    return refuse(at, "cannot infer the array's type; add a typed element such as CAST(NULL AS INT)");
                }
                (Kind::Array(items), Type::array(of))
            }
            Written::Map(pairs) => {
                let (keys, values): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
                let ((keys, key), (values, value)) = (self.alike(&keys)?, self.alike(&values)?);
                if key == Type::Null || value == Type::Null {
                    return refuse(at, "cannot infer the map's type; add a typed entry such as MAP('a' := 1)");
                }
                (Kind::Map(keys.into_iter().zip(values).collect()), Type::map(key, value))
            }
            Written::Struct(fields) => {
                let (mut names, mut values) = (Vec::new(), Vec::new());
                for (name, value) in fields {
                    let value = self.compile(value)?;
                    if names.iter().any(|(known, _)| known == name) {
                        return refuse(at, format!("the field {name} is there twice"));
                    }
                    names.push((name.clone(), value.of.clone()));
                    values.push(value);
                }
                (Kind::Struct(values), Type::Struct(names.into()))
            }
            _ => return refuse(at, "this expression is not allowed here"),
        };
        Ok(Expr { kind, of })
    }

    /// Compiles an expression, parsing string literals nested in arrays, maps and structs as the matching part of `of`.
    pub(super) fn like(&mut self, written: &Expression, of: &Type) -> Result<Expr> {
        let part = |parser: &mut Self, written: &Expression, of: &Type| match &written.kind {
            Written::Text(text) if of.is_number() || *of == Type::Boolean => parser.literal(written.at, text, of),
            _ => parser.like(written, of),
        };
        match (&written.kind, of) {
            (Written::Array(items), Type::Array(of)) if !items.is_empty() => {
                let items = items.iter().map(|item| part(self, item, of)).collect::<Result<Vec<_>>>()?;
                let common = items.iter().try_fold(Type::Null, |common, item| common.common(&item.of));
                match common.filter(|common| *common != Type::Null) {
                    Some(common) => {
                        let items = items.into_iter().map(|item| cast_to(item, &common)).collect();
                        Ok(Expr { kind: Kind::Array(items), of: Type::array(common) })
                    }
                    None => self.compile(written),
                }
            }
            (Written::Map(pairs), Type::Map(_, of)) if !pairs.is_empty() => {
                let mut made = Vec::new();
                for (key, value) in pairs {
                    made.push((self.compile(key)?, part(self, value, of)?));
                }
                let common = made.iter().try_fold((Type::Null, Type::Null), |(a, b), (key, value)| {
                    Some((a.common(&key.of)?, b.common(&value.of)?))
                });
                let Some((key_of, value_of)) = common else { return self.compile(written) };
                let made = made.into_iter().map(|(key, value)| (cast_to(key, &key_of), cast_to(value, &value_of)));
                Ok(Expr { kind: Kind::Map(made.collect()), of: Type::map(key_of, value_of) })
            }
            (Written::Struct(fields), Type::Struct(known)) => {
                let (mut names, mut values) = (Vec::new(), Vec::new());
                for (name, value) in fields {
                    let value = match known.iter().find(|(known, _)| known == name) {
                        Some((_, of)) => part(self, value, of)?,
                        None => self.compile(value)?,
                    };
                    names.push((name.clone(), value.of.clone()));
                    values.push(value);
                }
                Ok(Expr { kind: Kind::Struct(values), of: Type::Struct(names.into()) })
            }
            _ => self.compile(written),
        }
    }

    /// Compiles expressions and coerces them to a common type. String literals take the type of the other expressions.
    pub(super) fn alike(&mut self, written: &[Expression]) -> Result<(Vec<Expr>, Type)> {
        let mut found = written.iter().map(|item| self.compile(item)).collect::<Result<Vec<_>>>()?;
        let is_text = |written: &Expression| matches!(written.kind, Written::Text(_));
        let has_string = found.iter().zip(written).any(|(item, written)| item.of == Type::String && !is_text(written));
        let mut of = if has_string { Type::String } else { Type::Null };
        for (item, written) in found.iter_mut().zip(written).filter(|(_, written)| !is_text(written)) {
            // A non-string literal next to string expressions is cast to a string.
            if has_string && matches!(item.kind, Kind::Literal(_)) && item.of != Type::Null {
                *item = cast_to(item.clone(), &Type::String);
            }
            let Some(common) = of.common(&item.of) else {
                return refuse(written.at, format!("this is {} and another is {of}; CAST one of them", item.of));
            };
            of = common;
        }
        for (item, written) in found.iter_mut().zip(written) {
            let Written::Text(text) = &written.kind else { continue };
            match of {
                Type::Null => of = Type::String,
                Type::Int | Type::BigInt | Type::Decimal(..) => match number_in(text) {
                    Some(number) => {
                        of = of.common(&number.of).unwrap_or(of);
                        *item = number;
                    }
                    None => return refuse(written.at, format!("'{text}' is no {of}")),
                },
                Type::String => {}
                _ => *item = self.literal(written.at, text, &of)?,
            }
        }
        Ok((found.into_iter().map(|item| cast_to(item, &of)).collect(), of))
    }
}
