//! Functions that take lambdas.

use super::Compiler;
use crate::ast::{Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind, HigherOrderFn};
use crate::types::Type;

pub(super) fn find_higher_order_fn(name: &str) -> Option<HigherOrderFn> {
    Some(match name {
        "TRANSFORM" => HigherOrderFn::Transform,
        "FILTER" => HigherOrderFn::Filter,
        "REDUCE" => HigherOrderFn::Reduce,
        _ => return None,
    })
}

impl Compiler<'_> {
    pub(super) fn compile_higher_order(
        &mut self,
        at: usize,
        name: &str,
        walk: HigherOrderFn,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let Some((collection, rest)) = arguments.split_first() else {
            return error_at(
                at,
                format!("{name} takes an ARRAY or a MAP and a lambda: {name}(numbers, x => x + 1)"),
            );
        };
        let collection = self.compile(collection)?;
        let items: Vec<Type> = match &collection.ty {
            Type::Array(ty) => vec![(**ty).clone()],
            Type::Map(key, value) => vec![(**key).clone(), (**value).clone()],
            ty => return error_at(at, format!("{name} requires an ARRAY or a MAP, not {ty}")),
        };
        let is_map = items.len() == 2;
        let expected =
            if walk == HigherOrderFn::Transform && is_map || walk == HigherOrderFn::Reduce {
                2
            } else {
                1
            };
        if rest.len() != expected {
            let message = format!(
                "{name} takes {expected} arguments after the ARRAY or MAP, not {}",
                rest.len()
            );
            return error_at(at, message);
        }
        let mut values = vec![collection];
        let (lambdas, ty) = match walk {
            HigherOrderFn::Reduce => {
                let mut start = self.compile(&rest[0])?;
                let with_start: Vec<Type> = [vec![start.ty.clone()], items].concat();
                let mut body = self.compile_lambda(&rest[1], &with_start)?;
                if body.ty != start.ty {
                    let Some(common) = body.ty.common_supertype(&start.ty) else {
                        return error_at(
                            rest[1].pos,
                            format!(
                                "the lambda returns {}, but must return {} to match the initial value",
                                body.ty, start.ty
                            ),
                        );
                    };
                    start = Expr {
                        kind: ExprKind::Cast(Box::new(start)),
                        ty: common.clone(),
                    };
                    let with_start: Vec<Type> =
                        [vec![common.clone()], with_start[1..].to_vec()].concat();
                    body = self.compile_lambda(&rest[1], &with_start)?;
                    if body.ty != common {
                        let message =
                            format!("the lambda returns {}, but must return {common}", body.ty);
                        return error_at(rest[1].pos, message);
                    }
                }
                let ty = start.ty.clone();
                values.push(start);
                (vec![body], ty)
            }
            HigherOrderFn::Filter => {
                let body = self.compile_lambda(&rest[0], &items)?;
                if body.ty != Type::Boolean {
                    return error_at(
                        rest[0].pos,
                        format!("the lambda must return BOOLEAN, not {}", body.ty),
                    );
                }
                (vec![body], values[0].ty.clone())
            }
            HigherOrderFn::Transform => {
                let bodies = rest
                    .iter()
                    .map(|lambda| self.compile_lambda(lambda, &items))
                    .collect::<Result<Vec<_>>>()?;
                let ty = match &bodies[..] {
                    [key, value] => Type::map(key.ty.clone(), value.ty.clone()),
                    _ => Type::array(bodies[0].ty.clone()),
                };
                (bodies, ty)
            }
        };
        Ok(Expr {
            kind: ExprKind::HigherOrder(walk, values, lambdas),
            ty,
        })
    }

    fn compile_lambda(&mut self, written: &Expression, parameters: &[Type]) -> Result<Expr> {
        let Written::Lambda { names, body } = &written.kind else {
            return error_at(written.pos, "expected a lambda, such as x => x + 1");
        };
        if names.len() != parameters.len() {
            let (found, expected) = (names.len(), parameters.len());
            return error_at(
                written.pos,
                format!("this lambda must have {expected} parameters, but has {found}"),
            );
        }
        let outer = self.lambda_parameters.len();
        self.lambda_parameters
            .extend(names.iter().cloned().zip(parameters.iter().cloned()));
        let body = self.compile(body);
        self.lambda_parameters.truncate(outer);
        body
    }
}
