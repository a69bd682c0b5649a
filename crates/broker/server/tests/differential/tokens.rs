//! Delegation tokens on a listener without authentication. Anonymous clients cannot use them.

use crate::script::RequestScript;
use protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use protocol::messages::describe_delegation_token_request::DescribeDelegationTokenRequest;
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;

/// Sends the delegation token requests and records the responses.
pub(crate) fn delegation_token_steps(script: &mut RequestScript) {
    let hmac = || b"secret"[..].into();
    script.step_all_versions("anonymous", |_| CreateDelegationTokenRequest::default());
    script.step_versions("for-alice", 3..=3, |_| CreateDelegationTokenRequest {
        owner_principal_type: Some("User".into()),
        owner_principal_name: Some("alice".into()),
        ..CreateDelegationTokenRequest::default()
    });
    script.step_all_versions("anonymous", |_| RenewDelegationTokenRequest {
        hmac: hmac(),
        ..RenewDelegationTokenRequest::default()
    });
    script.step_all_versions("anonymous", |_| ExpireDelegationTokenRequest {
        hmac: hmac(),
        ..ExpireDelegationTokenRequest::default()
    });
    script.step_all_versions("anonymous", |_| DescribeDelegationTokenRequest::default());
    script.step_all_versions("all", |_| DescribeDelegationTokenRequest {
        owners: None,
        ..DescribeDelegationTokenRequest::default()
    });
}
