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
use protocol::wire::{Decode, DecodeError, Encode, FromApiError, Reader, Request, Writer};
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
    let unwritten = |error| {
        ApiError::new(
            ErrorCode::InvalidRequest,
            format!("failed to forward the request: {error}"),
        )
    };
    let sealed = frame::encode_request(R::KEY, version, 0, Some(caller.client_id()), request)
        .map_err(unwritten)?;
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
    principal
        .encode(&mut writer, PRINCIPAL_VERSION)
        .map_err(unwritten)?;
    let address = match caller.address() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };

    let mut unknown_tags = attempt.map(RequestAttempt::to_tags).unwrap_or_default();
    if let Some(impersonator) = &caller.identity().impersonator {
        unknown_tags.push(IMPERSONATOR_TAG, impersonator.to_tag());
    }

    Ok(EnvelopeRequest {
        request_data: Cow::Owned(sealed[SIZE_PREFIX_BYTES..].to_vec()),
        request_principal: Some(Cow::Owned(writer.buf)),
        client_host_address: Cow::Owned(address),
        unknown_tags,
    })
}

/// Extracts the response from an envelope response.
///
/// # Errors
/// Returns the controller's error if it did not process the request.
pub(crate) fn unwrap_response<R: Request>(
    version: i16,
    resp: &EnvelopeResponse<'_>,
) -> Result<R::Response<'static>, ApiError> {
    let code = ErrorCode::from_code(resp.error_code).unwrap_or(ErrorCode::UnknownServerError);
    let Some(response) = resp
        .response_data
        .as_deref()
        .filter(|_| code == ErrorCode::None)
    else {
        return Err(ApiError::new(
            code,
            "the active controller did not process the request",
        ));
    };
    let mut reader = Reader::new(response);
    let response = frame::decode_response_header(&mut reader, R::KEY, version)
        .and_then(|_| R::Response::decode(&mut reader, version));
    let unreadable = |error| {
        ApiError::new(
            ErrorCode::UnknownServerError,
            format!("failed to decode the controller's response: {error}"),
        )
    };
    response.map(R::owned).map_err(unreadable)
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &EnvelopeRequest<'_>,
) -> Reply {
    match execute_enclosed_request(broker, caller, request) {
        Ok(reply) => {
            let caller = caller.clone();
            Reply::Deferred(Box::pin(async move {
                let response = await_response(&caller, reply).await?;
                let response_data = Some(Cow::Borrowed(&response.bytes[SIZE_PREFIX_BYTES..]));
                caller.encode_delayed(&EnvelopeResponse {
                    response_data,
                    ..EnvelopeResponse::default()
                })
            }))
        }
        Err(error) => caller.reply_now(&EnvelopeResponse::from_error(&error)),
    }
}

/// Executes the request in an envelope.
fn execute_enclosed_request(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &EnvelopeRequest<'_>,
) -> Result<Reply, ApiError> {
    if !broker.context.controller.is_local() {
        return Err(ApiError::new(
            ErrorCode::NotController,
            "this node is not the active controller",
        ));
    }
    let invalid = |reason: &'static str| ApiError::new(ErrorCode::InvalidRequest, reason);
    let unreadable = |_| {
        ApiError::new(
            ErrorCode::PrincipalDeserializationFailure,
            "the principal in the Envelope request is missing or invalid",
        )
    };
    let (principal, auth_method) =
        decode_principal(request.request_principal.as_deref().unwrap_or_default())
            .map_err(unreadable)?;
    let address = decode_ip_address(&request.client_host_address).ok_or_else(|| {
        invalid("the client address in the Envelope request is missing or invalid")
    })?;
    let mut reader = Reader::new(&request.request_data);
    let header = frame::decode_request_header(&mut reader).map_err(|_| {
        invalid("the request header inside the Envelope request is missing or invalid")
    })?;
    let key = ApiKey::from_code(header.key).filter(|key| key.forwardable());
    let key = key.ok_or_else(|| invalid("requests of this type cannot be forwarded"))?;

    let impersonator = match request.unknown_tags.get(IMPERSONATOR_TAG) {
        Some(tag) => {
            let impersonator = PrincipalAndHost::from_tag(tag)
                .ok_or_else(|| invalid("the impersonator in the Envelope request is invalid"))?;
            Some(Box::new(impersonator))
        }
        None => None,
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
        impersonator,
    };
    let to = ReplyTo {
        key,
        version: header.version,
        correlation_id: header.correlation_id,
    };
    Ok(dispatch::handle_forwarded(
        broker,
        &caller.for_embedded_request(identity, to),
        &mut reader,
    ))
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
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
        .map(|address| address.to_canonical())
}
