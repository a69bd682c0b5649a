//! Envelope (KIP-590): a broker forwards its client's request to the active controller, which executes it with that
//! client's permissions. The forwarding broker needs CLUSTER_ACTION, because otherwise anyone could impersonate a super
//! user. See attack S43 in `docs/internals/attacks.md`.

use crate::Broker;
use crate::api::dispatch;
use crate::request::caller::{AuthenticationMethod, Caller, Identity, Principal, PrincipalAndHost};
use crate::request::reply_to::{ReplyTo, await_response};
use network::Reply;
use protocol::custom_tagged_fields::IMPERSONATOR_TAG;
use protocol::messages::default_principal_data::DefaultPrincipalData;
use protocol::messages::envelope_request::EnvelopeRequest;
use protocol::messages::envelope_response::EnvelopeResponse;
use protocol::wire::{
    Decode, DecodeError, Encode, EncodeError, FromApiError, Reader, Request, Writer,
};
use protocol::{ApiKey, frame};
use raft_runtime::RequestAttempt;
use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// The length of a frame's size prefix. An envelope contains frames without it.
const SIZE_PREFIX_BYTES: usize = 4;
/// The version that prefixes a serialized principal.
const PRINCIPAL_VERSION: i16 = 0;

/// Wraps a caller's request in an envelope.
///
/// # Errors
/// Fails if the request cannot be encoded in this version.
pub(crate) fn wrap_request<R: Request + Encode>(
    caller: &Caller,
    attempt: Option<RequestAttempt>,
    version: i16,
    request: &R,
) -> Result<EnvelopeRequest<'static>, ApiError> {
    let encode_error = |error| {
        ApiError::new(
            ErrorCode::InvalidRequest,
            format!("failed to forward the request: {error}"),
        )
    };
    let frame = frame::encode_request(R::KEY, version, 0, Some(caller.client_id()), request)
        .map_err(encode_error)?;
    let principal = encode_principal(caller).map_err(encode_error)?;

    let address = match caller.address() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };

    let mut unknown_tags = attempt.map(RequestAttempt::to_tags).unwrap_or_default();
    if let Some(impersonator) = &caller.identity().impersonator {
        unknown_tags.push(IMPERSONATOR_TAG, impersonator.to_tag());
    }

    Ok(EnvelopeRequest {
        request_data: Cow::Owned(frame[SIZE_PREFIX_BYTES..].to_vec()),
        request_principal: Some(Cow::Owned(principal)),
        client_host_address: Cow::Owned(address),
        unknown_tags,
    })
}

/// Serializes the caller's principal, prefixed with the version of the format.
fn encode_principal(caller: &Caller) -> Result<Vec<u8>, EncodeError> {
    let principal = DefaultPrincipalData {
        type_: Cow::Borrowed(caller.principal().principal_type),
        name: Cow::Borrowed(caller.principal().name),
        token_authenticated: caller.identity().auth_method == AuthenticationMethod::Token,
        ..DefaultPrincipalData::default()
    };

    let mut writer = Writer {
        buf: PRINCIPAL_VERSION.to_be_bytes().to_vec(),
        ..Writer::default()
    };
    principal.encode(&mut writer, PRINCIPAL_VERSION)?;

    Ok(writer.buf)
}

/// Extracts the response from an envelope response.
///
/// # Errors
/// Returns the controller's error if it did not process the request.
pub(crate) fn unwrap_response<R: Request>(
    version: i16,
    envelope: &EnvelopeResponse<'_>,
) -> Result<R::Response<'static>, ApiError> {
    let code = ErrorCode::from_code(envelope.error_code).unwrap_or(ErrorCode::UnknownServerError);
    let response_data = match &envelope.response_data {
        Some(response_data) if code == ErrorCode::None => response_data,
        _ => {
            let reason = "the active controller did not process the request";
            return Err(ApiError::new(code, reason));
        }
    };

    let decode_error = |error: DecodeError| {
        let reason = format!("failed to decode the controller's response: {error}");
        ApiError::new(ErrorCode::UnknownServerError, reason)
    };

    let mut reader = Reader::new(response_data);
    frame::decode_response_header(&mut reader, R::KEY, version).map_err(decode_error)?;
    let response = R::Response::decode(&mut reader, version).map_err(decode_error)?;

    Ok(R::owned(response))
}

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

/// Decodes the client principal from an Envelope request. The forwarding broker has already authenticated the client,
/// if its listener requires authentication.
fn decode_principal(bytes: &[u8]) -> Result<(Principal, AuthenticationMethod), DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    let principal = DefaultPrincipalData::decode(&mut reader, version)?;

    let auth_method = if principal.token_authenticated {
        AuthenticationMethod::Token
    } else {
        AuthenticationMethod::UserCredentials
    };
    Ok((
        Principal::new(principal.type_.into_owned(), principal.name.into_owned()),
        auth_method,
    ))
}

fn decode_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(octets));
    }

    let octets = <[u8; 16]>::try_from(bytes).ok()?;
    Some(IpAddr::from(octets).to_canonical())
}
