//! Functions that take lambdas.

use super::Compiler;
use crate::ast::{Expression, Kind as Written};
use crate::error::{Result, refuse};
use crate::expr::{Expr, Kind, Walk};
use crate::types::Type;

pub(super) fn walk_of(name: &str) -> Option<Walk> {
    Some(match name {
        "TRANSFORM" => Walk::Transform,
        "FILTER" => Walk::Filter,
        "REDUCE" => Walk::Reduce,
        _ => return None,
    })
}

impl Compiler<'_> {
    pub(super) fn walk(&mut self, at: usize, name: &str, walk: Walk, arguments: &[Expression]) -> Result<Expr> {
        let Some((collection, rest)) = arguments.split_first() else {
            return refuse(at, format!("{name} takes an ARRAY or a MAP and a lambda: {name}(numbers, x => x + 1)"));
        };
        let collection = self.compile(collection)?;
        let items: Vec<Type> = match &collection.of {
            Type::Array(of) => vec![(**of).clone()],
            Type::Map(key, value) => vec![(**key).clone(), (**value).clone()],
            of => return refuse(at, format!("{name} requires an ARRAY or a MAP, not {of}")),
        };
        let is_map = items.len() == 2;
        let wanted = if walk == Walk::Transform && is_map || walk == Walk::Reduce { 2 } else { 1 };
        if rest.len() != wanted {
            return refuse(at, format!("{name} takes {wanted} arguments after the ARRAY or MAP, not {}", rest.len()));
        }
        let mut values = vec![collection];
        let (lambdas, of) = match walk {
            Walk::Reduce => {
                let mut start = self.compile(&rest[0])?;
                let with_start: Vec<Type> = [vec![start.of.clone()], items].concat();
                let mut body = self.lambda(&rest[1], &with_start)?;
                if body.of != start.of {
                    let Some(common) = body.of.common(&start.of) else {
                        return refuse(
                            rest[1].at,
                            format!("this is {} and has to be {} as the start", body.of, start.of),
                        );
                    };
                    start = Expr { kind: Kind::Cast(Box::new(start)), of: common.clone() };
                    let with_start: Vec<Type> = [vec![common.clone()], with_start[1..].to_vec()].concat();
                    body = self.lambda(&rest[1], &with_start)?;
                    if body.of != common {
                        return refuse(rest[1].at, format!("this is {} and has to be {common}", body.of));
                    }
                }
                let of = start.of.clone();
                values.push(start);
                (vec![body], of)
            }
            Walk::Filter => {
                let body = self.lambda(&rest[0], &items)?;
                if body.of != Type::Boolean {
                    return refuse(rest[0].at, format!("the lambda must return BOOLEAN, not {}", body.of));
                }
                (vec![body], values[0].of.clone())
            }
            Walk::Transform => {
                let bodies = rest.iter().map(|lambda| self.lambda(lambda, &items)).collect::<Result<Vec<_>>>()?;
                let of = match &bodies[..] {
                    [key, value] => Type::map(key.of.clone(), value.of.clone()),
                    _ => Type::array(bodies[0].of.clone()),
                };
                (bodies, of)
            }
        };
        Ok(Expr { kind: Kind::Walk(walk, values, lambdas), of })
    }

    fn lambda(&mut self, written: &Expression, parameters: &[Type]) -> Result<Expr> {
        let Written::Lambda { names, body } = &written.kind else {
            return refuse(written.at, "a lambda has to stand here: x => x + 1");
        };
        if names.len() != parameters.len() {
            let (found, wanted) = (names.len(), parameters.len());
            return refuse(written.at, format!("this lambda must have {wanted} parameters, but has {found}"));
        }
        let outer = self.locals.len();
        self.locals.extend(names.iter().cloned().zip(parameters.iter().cloned()));
        let body = self.compile(body);
        self.locals.truncate(outer);
        body
    }
}
