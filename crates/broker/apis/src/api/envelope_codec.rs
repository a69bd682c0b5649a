//! Encodes and decodes the contents of an Envelope (KIP-590): the enclosed request, its response and the principal.

use crate::request::caller::Caller;
use crate::request::identity::{AuthenticationMethod, Principal};
use protocol::custom_tagged_fields::IMPERSONATOR_TAG;
use protocol::frame;
use protocol::messages::default_principal_data::DefaultPrincipalData;
use protocol::messages::envelope_request::EnvelopeRequest;
use protocol::messages::envelope_response::EnvelopeResponse;
use protocol::wire::{Decode, DecodeError, Encode, EncodeError, Reader, Request, Writer};
use raft_runtime::RequestAttempt;
use std::borrow::Cow;
use std::net::IpAddr;
use types::{ApiError, ErrorCode};

/// The length of a frame's size prefix. An envelope contains frames without it.
pub(super) const SIZE_PREFIX_BYTES: usize = 4;

/// The version that prefixes a serialized principal.
pub(super) const PRINCIPAL_VERSION: i16 = 0;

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
pub(super) fn encode_principal(caller: &Caller) -> Result<Vec<u8>, EncodeError> {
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

/// Decodes the client principal from an Envelope request. The forwarding broker has already authenticated the client,
/// if its listener requires authentication.
pub(super) fn decode_principal(
    bytes: &[u8],
) -> Result<(Principal, AuthenticationMethod), DecodeError> {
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

pub(super) fn decode_ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(octets) = <[u8; 4]>::try_from(bytes) {
        return Some(IpAddr::from(octets));
    }

    let octets = <[u8; 16]>::try_from(bytes).ok()?;
    Some(IpAddr::from(octets).to_canonical())
}
