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
    /// Compiles a call of `TRANSFORM`, `FILTER` or `REDUCE`, whose first argument is an array or a map.
    pub(super) fn compile_higher_order(
        &mut self,
        at: usize,
        name: &str,
        function: HigherOrderFn,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let Some((collection, rest)) = arguments.split_first() else {
            return error_at(
                at,
                format!("{name} takes an ARRAY or a MAP and a lambda: {name}(numbers, x => x + 1)"),
            );
        };

        let collection = self.compile(collection)?;
        let element_types: Vec<Type> = match &collection.ty {
            Type::Array(ty) => vec![(**ty).clone()],
            Type::Map(key, value) => vec![(**key).clone(), (**value).clone()],
            ty => return error_at(at, format!("{name} requires an ARRAY or a MAP, not {ty}")),
        };

        let is_map = matches!(collection.ty, Type::Map(..));
        let expected = match function {
            // One lambda for the keys and one for the values.
            HigherOrderFn::Transform if is_map => 2,
            HigherOrderFn::Transform | HigherOrderFn::Filter => 1,
            // The initial value and the lambda.
            HigherOrderFn::Reduce => 2,
        };
        if rest.len() != expected {
            let message = format!(
                "{name} takes {expected} arguments after the ARRAY or MAP, not {}",
                rest.len()
            );
            return error_at(at, message);
        }

        match function {
            HigherOrderFn::Reduce => {
                self.compile_reduce(collection, &element_types, &rest[0], &rest[1])
            }
            HigherOrderFn::Filter => self.compile_filter(collection, &element_types, &rest[0]),
            HigherOrderFn::Transform => self.compile_transform(collection, &element_types, rest),
        }
    }

    /// Compiles `REDUCE`. The lambda's parameters are the accumulator, followed by the item or by the key and value.
    fn compile_reduce(
        &mut self,
        collection: Expr,
        element_types: &[Type],
        initial: &Expression,
        lambda: &Expression,
    ) -> Result<Expr> {
        let mut initial = self.compile(initial)?;
        let mut parameter_types = vec![initial.ty.clone()];
        parameter_types.extend_from_slice(element_types);
        let mut body = self.compile_lambda(lambda, &parameter_types)?;

        // The lambda's result is the next accumulator, so both need the same type. Widen it once and compile again.
        if body.ty != initial.ty {
            let Some(common) = body.ty.common_supertype(&initial.ty) else {
                let message = format!(
                    "the lambda returns {}, but must return {} to match the initial value",
                    body.ty, initial.ty
                );
                return error_at(lambda.pos, message);
            };

            initial = Expr {
                kind: ExprKind::Cast(Box::new(initial)),
                ty: common.clone(),
            };
            parameter_types[0] = common.clone();
            body = self.compile_lambda(lambda, &parameter_types)?;
            if body.ty != common {
                let message = format!("the lambda returns {}, but must return {common}", body.ty);
                return error_at(lambda.pos, message);
            }
        }

        let ty = initial.ty.clone();
        let kind =
            ExprKind::HigherOrder(HigherOrderFn::Reduce, vec![collection, initial], vec![body]);
        Ok(Expr { kind, ty })
    }

    fn compile_filter(
        &mut self,
        collection: Expr,
        element_types: &[Type],
        lambda: &Expression,
    ) -> Result<Expr> {
        let body = self.compile_lambda(lambda, element_types)?;
        if body.ty != Type::Boolean {
            let message = format!("the lambda must return BOOLEAN, not {}", body.ty);
            return error_at(lambda.pos, message);
        }

        let ty = collection.ty.clone();
        let kind = ExprKind::HigherOrder(HigherOrderFn::Filter, vec![collection], vec![body]);
        Ok(Expr { kind, ty })
    }

    /// Compiles `TRANSFORM`, which has one lambda for an array and two for a map.
    fn compile_transform(
        &mut self,
        collection: Expr,
        element_types: &[Type],
        lambdas: &[Expression],
    ) -> Result<Expr> {
        let mut bodies = Vec::new();
        for lambda in lambdas {
            bodies.push(self.compile_lambda(lambda, element_types)?);
        }

        let ty = match &bodies[..] {
            [key, value] => Type::map(key.ty.clone(), value.ty.clone()),
            _ => Type::array(bodies[0].ty.clone()),
        };
        let kind = ExprKind::HigherOrder(HigherOrderFn::Transform, vec![collection], bodies);
        Ok(Expr { kind, ty })
    }

    /// Compiles the body of a lambda whose parameters have the types `parameters`.
    fn compile_lambda(&mut self, written: &Expression, parameters: &[Type]) -> Result<Expr> {
        let Written::Lambda { names, body } = &written.kind else {
            return error_at(written.pos, "expected a lambda, such as x => x + 1");
        };
        if names.len() != parameters.len() {
            let found = names.len();
            let expected = parameters.len();
            return error_at(
                written.pos,
                format!("this lambda must have {expected} parameters, but has {found}"),
            );
        }

        let outer_parameter_count = self.lambda_parameters.len();
        for (name, ty) in names.iter().zip(parameters) {
            self.lambda_parameters.push((name.clone(), ty.clone()));
        }
        let body = self.compile(body);
        self.lambda_parameters.truncate(outer_parameter_count);

        body
    }
}
