//! Envelope (KIP-590): a broker forwards its client's request to the active controller, which executes it with that
//! client's permissions. The forwarding broker needs CLUSTER_ACTION, because otherwise anyone could impersonate a super
//! user. See attack S43 in `docs/internals/attacks.md`.

use crate::Broker;
use crate::api::dispatch;
use crate::api::envelope_codec::{SIZE_PREFIX_BYTES, decode_ip_address, decode_principal};
use crate::request::caller::Caller;
use crate::request::caller::await_response;
use crate::request::identity::{Identity, PrincipalAndHost};
use crate::request::reply_to::ReplyTo;
use network::Reply;
use protocol::custom_tagged_fields::IMPERSONATOR_TAG;
use protocol::messages::envelope_request::EnvelopeRequest;
use protocol::messages::envelope_response::EnvelopeResponse;
use protocol::wire::{FromApiError, Reader};
use protocol::{ApiKey, frame};
use raft_runtime::RequestAttempt;
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Executes the request in an envelope, and wraps its response in an envelope response.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &EnvelopeRequest<'_>,
) -> Reply {
    let enclosed_reply = match execute_enclosed_request(broker, caller, request) {
        Ok(reply) => reply,
        Err(error) => return caller.reply_now(&EnvelopeResponse::from_error(&error)),
    };

    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let response = await_response(&caller, enclosed_reply).await?;
        let response_data = &response.bytes[SIZE_PREFIX_BYTES..];

        caller.encode_delayed(&EnvelopeResponse {
            response_data: Some(Cow::Borrowed(response_data)),
            ..EnvelopeResponse::default()
        })
    }))
}

/// Executes the request in an envelope with the identity of the client that sent it.
fn execute_enclosed_request(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &EnvelopeRequest<'_>,
) -> Result<Reply, ApiError> {
    if !broker.context.controller.is_local() {
        let reason = "this node is not the active controller";
        return Err(ApiError::new(ErrorCode::NotController, reason));
    }

    let principal_bytes = request.request_principal.as_deref().unwrap_or_default();
    let Ok((principal, auth_method)) = decode_principal(principal_bytes) else {
        let reason = "the principal in the Envelope request is missing or invalid";
        return Err(ApiError::new(
            ErrorCode::PrincipalDeserializationFailure,
            reason,
        ));
    };
    let Some(address) = decode_ip_address(&request.client_host_address) else {
        let reason = "the client address in the Envelope request is missing or invalid";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };

    let mut reader = Reader::new(&request.request_data);
    let Ok(header) = frame::decode_request_header(&mut reader) else {
        let reason = "the request header inside the Envelope request is missing or invalid";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };
    let Some(key) = ApiKey::from_code(header.key).filter(|key| key.forwardable()) else {
        let reason = "requests of this type cannot be forwarded";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };

    let identity = Identity {
        principal,
        auth_method,
        client_id: header.client_id.as_deref().unwrap_or_default().to_owned(),
        host: format!("/{address}"),
        address,
        listener: caller.listener().into(),
        // This keeps the handler from forwarding the request a second time.
        is_controller_listener: true,
        forwarded_attempt: RequestAttempt::from_tags(&request.unknown_tags),
        impersonator: decode_impersonator(request)?,
    };
    let reply_to = ReplyTo {
        key,
        version: header.version,
        correlation_id: header.correlation_id,
    };

    let client = caller.for_embedded_request(identity, reply_to);
    Ok(dispatch::handle_forwarded(broker, &client, &mut reader))
}

/// Returns the user that impersonates the client, if the envelope names one.
fn decode_impersonator(
    request: &EnvelopeRequest<'_>,
) -> Result<Option<Box<PrincipalAndHost>>, ApiError> {
    let Some(tag) = request.unknown_tags.get(IMPERSONATOR_TAG) else {
        return Ok(None);
    };

    let Some(impersonator) = PrincipalAndHost::from_tag(tag) else {
        let reason = "the impersonator in the Envelope request is invalid";
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };
    Ok(Some(Box::new(impersonator)))
}
