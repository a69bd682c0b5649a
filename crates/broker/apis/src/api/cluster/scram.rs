//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554). Keys are never returned.

use crate::request::caller::Caller;
use metadata::MetadataImage;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::alter_user_scram_credentials_request::AlterUserScramCredentialsRequest;
use protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::ErrorCode;

/// How long to wait for the controller. AlterUserScramCredentials has no timeout field, so Kafka's default timeout for
/// admin requests is used.
const TIMEOUT_MS: i32 = 60_000;

pub(crate) fn alter(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: AlterUserScramCredentialsRequest<'_>,
) -> Reply {
    crate::api::reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

pub(crate) fn describe(
    context: &NodeContext,
    caller: &Caller,
    request: &DescribeUserScramCredentialsRequest<'_>,
) -> Reply {
    let image = context.image();
    // How many times each user is listed in the request.
    let mut requested_users: BTreeMap<String, usize> = BTreeMap::new();
    match request.users.as_deref().unwrap_or_default() {
        [] => requested_users.extend(
            image
                .scram_credentials()
                .map(|credential| (credential.name.to_string(), 1)),
        ),
        users => users
            .iter()
            .for_each(|user| *requested_users.entry(user.name.to_string()).or_default() += 1),
    }
    let results = requested_users
        .into_iter()
        .map(|(user, times)| describe_user_credentials(&image, user, times))
        .collect();
    caller.reply_now(&DescribeUserScramCredentialsResponse {
        results,
        ..DescribeUserScramCredentialsResponse::default()
    })
}

fn describe_user_credentials(
    image: &MetadataImage,
    user: String,
    times: usize,
) -> DescribeUserScramCredentialsResult<'static> {
    let of_user = image
        .scram_credentials()
        .filter(|credential| credential.name == user);
    let credential_infos: Vec<CredentialInfo> = of_user
        .map(|credential| CredentialInfo {
            mechanism: credential.mechanism,
            iterations: credential.iterations,
            ..CredentialInfo::default()
        })
        .collect();
    let error = match (times, credential_infos.is_empty()) {
        (1, false) => None,
        (1, true) => Some((
            ErrorCode::ResourceNotFound,
            format!("Attempt to describe a user credential that does not exist: {user}"),
        )),
        _ => Some((
            ErrorCode::DuplicateResource,
            format!(
                "Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
            ),
        )),
    };
    let (code, message) = error.unwrap_or((ErrorCode::None, String::new()));
    DescribeUserScramCredentialsResult {
        user: Cow::Owned(user),
        error_code: code.code(),
        error_message: Some(Cow::Owned(message)),
        credential_infos: if code == ErrorCode::None {
            credential_infos
        } else {
            Vec::new()
        },
        ..DescribeUserScramCredentialsResult::default()
    }
}
