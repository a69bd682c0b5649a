//! API version discovery (KIP-35). Also handles brokers that do not support the client's version of the ApiVersions
//! request itself (KIP-511).

use super::error::ChannelError;
use super::handle::{Channel, SupportedApis, VersionRange};
use protocol::ApiKey;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::ApiVersionsResponse;
use protocol::wire::{Decode, Reader};
use std::borrow::Cow;
use std::sync::Arc;
use types::ErrorCode;

pub(super) async fn fetch_supported_apis(channel: &Channel) -> Result<SupportedApis, ChannelError> {
    let options = &channel.shared.options;
    let request = ApiVersionsRequest {
        client_software_name: Cow::Borrowed(&options.software_name),
        client_software_version: Cow::Borrowed(&options.software_version),
        ..ApiVersionsRequest::default()
    };

    let newest = ApiKey::ApiVersions
        .stable_versions()
        .map_or(0, |versions| *versions.end());
    let frame = channel.send(&request, newest).await?;
    let response = decode_api_versions(frame.body(), newest)?;
    if response.error_code != ErrorCode::UnsupportedVersion.code() {
        return parse_response(channel, &response);
    }

    // KIP-511: the error response lists the versions of ApiVersions that the broker supports.
    let supported = response
        .api_keys
        .iter()
        .find(|api| api.api_key == ApiKey::ApiVersions.code());
    let version = match supported {
        Some(api) => api.max_version.min(newest).max(0),
        None => 0,
    };

    let frame = channel.send(&request, version).await?;
    parse_response(channel, &decode_api_versions(frame.body(), version)?)
}

/// Decodes an ApiVersions response. The error code is read first, which is possible because it is the first field in
/// every version. If it is UNSUPPORTED_VERSION, the response is decoded as version 0.
fn decode_api_versions(body: &[u8], version: i16) -> Result<ApiVersionsResponse<'_>, ChannelError> {
    let failed = |error| ChannelError::Decode {
        api: ApiKey::ApiVersions.name(),
        error,
    };
    let error_code = Reader::new(body).i16().map_err(failed)?;

    let version = if error_code == ErrorCode::UnsupportedVersion.code() {
        0
    } else {
        version
    };

    ApiVersionsResponse::decode(&mut Reader::new(body), version).map_err(failed)
}

/// Extracts the broker's API versions and feature levels. Fails if the response has an error.
fn parse_response(
    channel: &Channel,
    response: &ApiVersionsResponse<'_>,
) -> Result<SupportedApis, ChannelError> {
    if response.error_code != ErrorCode::None.code() {
        let name =
            ErrorCode::from_code(response.error_code).map_or("an unknown error", ErrorCode::name);
        let reason = Arc::from(format!("ApiVersions failed with {name}"));
        return Err(ChannelError::Closed {
            address: channel.address(),
            reason,
        });
    }

    let mut apis = Vec::with_capacity(response.api_keys.len());
    for api in &response.api_keys {
        let range = VersionRange {
            min: api.min_version,
            max: api.max_version,
        };
        apis.push((api.api_key, range));
    }

    let features = response
        .finalized_features
        .iter()
        .map(|feature| ((*feature.name).into(), feature.max_version_level))
        .collect();

    Ok(SupportedApis { apis, features })
}
