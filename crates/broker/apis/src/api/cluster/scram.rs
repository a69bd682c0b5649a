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
    crate::api::forwarding::reply_via_controller(context, caller, TIMEOUT_MS, request.into_owned())
}

/// Describes the credentials of the requested users, or of all users if the request lists none.
pub(crate) fn describe(
    context: &NodeContext,
    caller: &Caller,
    request: &DescribeUserScramCredentialsRequest<'_>,
) -> Reply {
    let image = context.image();
    let requested_users = request.users.as_deref().unwrap_or_default();

    let mut times_requested: BTreeMap<String, usize> = BTreeMap::new();
    if requested_users.is_empty() {
        for credential in image.scram_credentials() {
            times_requested.insert(credential.name.to_string(), 1);
        }
    } else {
        for user in requested_users {
            *times_requested.entry(user.name.to_string()).or_default() += 1;
        }
    }

    let results = times_requested
        .into_iter()
        .map(|(user, times)| describe_user_credentials(&image, user, times))
        .collect();
    caller.reply_now(&DescribeUserScramCredentialsResponse {
        results,
        ..DescribeUserScramCredentialsResponse::default()
    })
}

/// Describes one user's credentials. It is an error if the user has none, or if the request lists the user repeatedly.
fn describe_user_credentials(
    image: &MetadataImage,
    user: String,
    times_requested: usize,
) -> DescribeUserScramCredentialsResult<'static> {
    if times_requested > 1 {
        let message = format!(
            "Cannot describe SCRAM credentials for the same user twice in a single request: {user}"
        );
        return error_result(user, ErrorCode::DuplicateResource, message);
    }

    let credential_infos: Vec<CredentialInfo> = image
        .scram_credentials_of(&user)
        .map(|credential| CredentialInfo {
            mechanism: credential.mechanism,
            iterations: credential.iterations,
            ..CredentialInfo::default()
        })
        .collect();

    if credential_infos.is_empty() {
        let message = format!("Attempt to describe a user credential that does not exist: {user}");
        return error_result(user, ErrorCode::ResourceNotFound, message);
    }

    DescribeUserScramCredentialsResult {
        user: Cow::Owned(user),
        error_code: ErrorCode::None.code(),
        error_message: Some(Cow::Borrowed("")),
        credential_infos,
        ..DescribeUserScramCredentialsResult::default()
    }
}

fn error_result(
    user: String,
    code: ErrorCode,
    message: String,
) -> DescribeUserScramCredentialsResult<'static> {
    DescribeUserScramCredentialsResult {
        user: Cow::Owned(user),
        error_code: code.code(),
        error_message: Some(Cow::Owned(message)),
        ..DescribeUserScramCredentialsResult::default()
    }
}
