//! The API handlers, with one directory per area and one file per API. A handler takes the parts of the node that it
//! needs and a decoded request, and returns a reply.

use crate::request::caller::Caller;
use controller::ControllerRequest;
use network::{ProtocolError, Reply};
use node_context::NodeContext;
use protocol::wire::{Encode, Response};
use std::sync::Arc;

/// The maximum number of topics or partitions in one request. No real client has that many, and the response takes a
/// few hundred bytes for each (S08).
pub(crate) const NAMED_MAX: usize = 200_000;

/// Checks that a request lists at most [`NAMED_MAX`] topics or partitions.
///
/// # Errors
/// Returns the reason to log. The connection is then closed.
pub(crate) fn check_named(named: usize) -> Result<(), ProtocolError> {
    if named <= NAMED_MAX {
        return Ok(());
    }
    Err(format!("request contains {named} topics or partitions; the limit is {NAMED_MAX}").into())
}

/// Sends a request to the controller and replies with its response.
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

/// Works like [`ask_controller`] for a request that was already partly rejected; `finish` adds those errors to the
/// response. If `is_left` is false, nothing is sent to the controller.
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
    fn s08_topics_and_partitions_per_request_are_bounded() {
        assert_eq!(check_named(NAMED_MAX), Ok(()));
        assert!(check_named(NAMED_MAX + 1).is_err());
    }
}
