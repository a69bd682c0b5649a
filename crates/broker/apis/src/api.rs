//! The APIs, a folder for each subject and a file for each API: it takes what it needs of the node and a decoded
//! request, and gives a reply.

use crate::request::caller::Caller;
use controller::ControllerRequest;
use network::{ProtocolError, Reply};
use node_context::NodeContext;
use protocol::wire::{Encode, Response};
use std::sync::Arc;

/// Topics or partitions that one request may name. No client of a broker has as many; an answer of that size takes some
/// hundred bytes for each (S08).
pub(crate) const NAMED_MAX: usize = 200_000;

/// The request closes its connection when it names more than [`NAMED_MAX`].
///
/// # Errors
/// The reason, for the log.
pub(crate) fn check_named(named: usize) -> Result<(), ProtocolError> {
    if named <= NAMED_MAX {
        return Ok(());
    }
    Err(format!("request contains {named} topics or partitions; the limit is {NAMED_MAX}").into())
}

/// Lets the controller decide on a request, and answers with what it says.
fn ask_controller<R>(context: &Arc<NodeContext>, caller: &Caller, timeout_ms: i32, request: R) -> Reply
where
    R: ControllerRequest + Encode + 'static,
    R::Response<'static>: Response,
{
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let outcome =
            crate::api::forwarding::ask_controller(&context, &caller, timeout_ms, caller.version(), &request).await;
        caller.later(&outcome.unwrap_or_else(|refusal| request.refused(caller.version(), &refusal)))
    }))
}

/// As [`ask_controller`], for a request of which parts were refused before: `finish` adds them to the answer. When
/// nothing `is_left` of it, the controller is not asked.
fn ask_controller_for_rest<R>(
    context: &Arc<NodeContext>,
    caller: &Caller,
    timeout_ms: i32,
    (request, is_left): (R, bool),
    finish: impl FnOnce(&Caller, &mut R::Response<'static>) + 'static,
) -> Reply
where
    R: ControllerRequest + Encode + 'static,
    R::Response<'static>: Response + Default,
{
    let (context, caller) = (Arc::clone(context), caller.clone());
    Reply::Later(Box::pin(async move {
        let mut response = R::Response::default();
        if is_left {
            let outcome =
                crate::api::forwarding::ask_controller(&context, &caller, timeout_ms, caller.version(), &request).await;
            response = outcome.unwrap_or_else(|refusal| request.refused(caller.version(), &refusal));
        }
        finish(&caller, &mut response);
        caller.later(&response)
    }))
}

pub(crate) mod cluster;
pub(crate) mod configs;
mod dispatch;
pub(crate) mod envelope;
mod forwarding;
pub(crate) mod groups;
pub(crate) mod nodes;
pub(crate) mod records;
mod refusals;
pub mod service;
pub(crate) mod shares;
pub(crate) mod topics;
pub(crate) mod transactions;

pub use dispatch::served_apis;
pub(crate) use dispatch::{is_served_on, served_versions};
pub use records::fetch::FollowerFetches;

#[cfg(test)]
mod tests {
    use super::NAMED_MAX;
    use super::check_named;

    #[test]
    fn s08_a_request_names_no_more_than_a_broker_has() {
        assert_eq!(check_named(NAMED_MAX), Ok(()));
        assert!(check_named(NAMED_MAX + 1).is_err());
    }
}
