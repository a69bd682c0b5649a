//! Creates, renews and expires delegation tokens, and removes expired ones (KIP-48, KIP-373). Responses match Kafka's.

use crate::{Asked, Controller, Decision, VersionedRecord};
use auth::TokenKey;
use authorizer::Principal;
use protocol::messages::create_delegation_token_request::CreateDelegationTokenRequest;
use protocol::messages::create_delegation_token_response::CreateDelegationTokenResponse;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::expire_delegation_token_response::ExpireDelegationTokenResponse;
use protocol::messages::remove_delegation_token_record::RemoveDelegationTokenRecord;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use protocol::messages::renew_delegation_token_response::RenewDelegationTokenResponse;
use std::borrow::Cow;
use types::{ErrorCode, Refusal, Timestamp};

/// Maximum number of tokens per requester. Every node keeps all tokens in memory, and any user can create them (S47).
const TOKENS_MAX: usize = 10_000;
/// The limit on the bytes of the owner's and renewers' names in one token.
const PRINCIPAL_BYTES_MAX: usize = 2_048;

/// The only principal type that can authenticate.
const USER: &str = "User";
/// First version in which the response includes the token's requester.
const REQUESTER_SINCE: i16 = 3;

/// The configs of delegation tokens.
#[derive(Clone, Debug)]
pub struct DelegationTokenConfig {
    /// delegation.token.secret.key.
    pub key: TokenKey,
    /// delegation.token.max.lifetime.ms.
    pub lifetime_ms_max: i64,
    /// `delegation.token.expiry.time.ms`: how long a token is valid without renewal.
    pub renewal_ms: i64,
}

impl Controller {
    /// Handles CreateDelegationToken. The token's owner is the requester, unless the request specifies another.
    #[must_use]
    pub fn create_token(
        &mut self,
        request: &CreateDelegationTokenRequest<'_>,
        asked: &Asked<'_>,
    ) -> Decision<CreateDelegationTokenResponse<'static>> {
        let requester = Principal::parse(asked.by).unwrap_or(Principal { kind: USER, name: "" });
        let owner = owner(request).unwrap_or(requester);
        let told = Some(requester).filter(|_| asked.version >= REQUESTER_SINCE);
        let reply = CreateDelegationTokenResponse {
            principal_type: Cow::Owned(owner.kind.to_owned()),
            principal_name: Cow::Owned(owner.name.to_owned()),
            token_requester_principal_type: Cow::Owned(told.map_or("", |one| one.kind).to_owned()),
            token_requester_principal_name: Cow::Owned(told.map_or("", |one| one.name).to_owned()),
            ..CreateDelegationTokenResponse::default()
        };
        match self.new_token(request, owner, requester, asked) {
            Ok((record, secret)) => {
                let reply = CreateDelegationTokenResponse {
                    issue_timestamp_ms: record.issue_timestamp,
                    expiry_timestamp_ms: record.expiration_timestamp,
                    max_timestamp_ms: record.max_timestamp,
                    token_id: record.token_id.clone(),
                    hmac: Cow::Owned(secret),
                    ..reply
                };
                Decision { records: vec![(record.into(), 0)], reply }
            }
            Err(code) => Decision::only(CreateDelegationTokenResponse { error_code: code.code(), ..reply }),
        }
    }

    fn new_token(
        &mut self,
        request: &CreateDelegationTokenRequest<'_>,
        owner: Principal<'_>,
        requester: Principal<'_>,
        asked: &Asked<'_>,
    ) -> Result<(DelegationTokenRecord<'static>, Vec<u8>), ErrorCode> {
        let rules = self.settings.tokens.clone().ok_or(ErrorCode::DelegationTokenAuthDisabled)?;
        if !self.version().has_delegation_tokens() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        // Kafka also creates tokens for other principal types, so a token for `Group:admin` authenticates as
        // `User:admin`. S37: a user with one of these names would be mistaken for the wildcard or anonymous principal.
        let stands_for_others = ["", "*", "ANONYMOUS"].contains(&owner.name);
        if owner.kind != USER || stands_for_others || request.renewers.iter().any(|one| one.principal_type != USER) {
            return Err(ErrorCode::InvalidPrincipalType);
        }
        let requester = requester.to_string();
        let renewers = request.renewers.iter().map(|one| one.principal_type.len() + one.principal_name.len());
        let is_too_large = owner.name.len() + renewers.sum::<usize>() > PRINCIPAL_BYTES_MAX;
        let created = self.image.delegation_tokens().filter(|token| token.requester == requester);
        if is_too_large || created.count() >= TOKENS_MAX {
            return Err(ErrorCode::PolicyViolation);
        }
        let now = asked.wall;
        let lifetime_ms = within(request.max_lifetime_ms, rules.lifetime_ms_max);
        let ends = now.plus_millis(lifetime_ms);
        let token_id = self.random_uuid().to_string();
        let secret = rules.key.sign(&token_id);
        let renewer = |one: &protocol::messages::create_delegation_token_request::CreatableRenewers<'_>| {
            Cow::Owned(format!("{}:{}", one.principal_type, one.principal_name))
        };
        let record = DelegationTokenRecord {
            owner: Cow::Owned(owner.to_string()),
            requester: Cow::Owned(requester),
            renewers: request.renewers.iter().map(renewer).collect(),
            issue_timestamp: now.0,
            max_timestamp: ends.0,
            expiration_timestamp: now.plus_millis(rules.renewal_ms).min(ends).0,
            token_id: Cow::Owned(token_id),
            ..DelegationTokenRecord::default()
        };
        Ok((record, secret))
    }

    /// Handles RenewDelegationToken. A token cannot be renewed beyond its maximum lifetime.
    ///
    /// # Errors
    ///
    /// Fails if the token does not exist or has expired, or if the requester is neither its owner nor a renewer.
    pub fn renew_token(
        &self,
        request: &RenewDelegationTokenRequest<'_>,
        asked: &Asked<'_>,
    ) -> Result<Decision<RenewDelegationTokenResponse>, Refusal> {
        let (rules, token) = self.token_of(&request.hmac)?;
        check_not_over(token, asked.wall)?;
        check_may_change(token, asked.by)?;
        let period_ms = within(request.renew_period_ms, rules.renewal_ms);
        let record = ending_in(token, asked.wall, period_ms);
        let reply = RenewDelegationTokenResponse {
            expiry_timestamp_ms: record.expiration_timestamp,
            ..RenewDelegationTokenResponse::default()
        };
        Ok(Decision { records: vec![(record.into(), 0)], reply })
    }

    /// Handles ExpireDelegationToken. The token expires after the given period, or immediately if the period is
    /// negative.
    ///
    /// # Errors
    ///
    /// Fails like [`Controller::renew_token`], except that an expired token can still be removed.
    pub fn expire_token(
        &self,
        request: &ExpireDelegationTokenRequest<'_>,
        asked: &Asked<'_>,
    ) -> Result<Decision<ExpireDelegationTokenResponse>, Refusal> {
        let (_, token) = self.token_of(&request.hmac)?;
        check_may_change(token, asked.by)?;
        let (record, ends): (VersionedRecord, i64) = if request.expiry_time_period_ms < 0 {
            (removed(token), asked.wall.0)
        } else {
            check_not_over(token, asked.wall)?;
            let record = ending_in(token, asked.wall, request.expiry_time_period_ms);
            let ends = record.expiration_timestamp;
            ((record.into(), 0), ends)
        };
        let reply =
            ExpireDelegationTokenResponse { expiry_timestamp_ms: ends, ..ExpireDelegationTokenResponse::default() };
        Ok(Decision { records: vec![record], reply })
    }

    /// Returns the records that remove expired tokens.
    #[must_use]
    pub fn remove_old_tokens(&self, now: Timestamp) -> Vec<VersionedRecord> {
        self.image.delegation_tokens().filter(|token| is_over(token, now)).map(removed).collect()
    }

    /// Finds the token with the given HMAC. Every token is compared, to avoid a timing side channel.
    fn token_of(&self, secret: &[u8]) -> Result<(&DelegationTokenConfig, &DelegationTokenRecord<'static>), Refusal> {
        let disabled =
            || refusal(ErrorCode::DelegationTokenAuthDisabled, "delegation tokens are not enabled on this cluster");
        let rules = self.settings.tokens.as_ref().ok_or_else(disabled)?;
        let found = self.image.delegation_tokens().filter(|token| rules.key.is_of(&token.token_id, secret)).last();
        let unknown = || refusal(ErrorCode::DelegationTokenNotFound, "no delegation token matches this HMAC");
        Ok((rules, found.ok_or_else(unknown)?))
    }
}

/// Returns the owner specified in the request, if any.
fn owner<'a>(request: &'a CreateDelegationTokenRequest<'_>) -> Option<Principal<'a>> {
    let name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty())?;
    Some(Principal { kind: request.owner_principal_type.as_deref().unwrap_or_default(), name })
}

/// Returns the requested duration, or `longest_ms` if the request is not positive or exceeds it.
fn within(asked_ms: i64, longest_ms: i64) -> i64 {
    if asked_ms > 0 { asked_ms.min(longest_ms) } else { longest_ms }
}

fn is_over(token: &DelegationTokenRecord<'_>, now: Timestamp) -> bool {
    token.max_timestamp.min(token.expiration_timestamp) < now.0
}

fn check_not_over(token: &DelegationTokenRecord<'_>, now: Timestamp) -> Result<(), Refusal> {
    match is_over(token, now) {
        true => Err(refusal(ErrorCode::DelegationTokenExpired, "the delegation token has expired")),
        false => Ok(()),
    }
}

/// Checks that the principal is the token's owner or a renewer. No ACL grants this to anyone else.
fn check_may_change(token: &DelegationTokenRecord<'_>, who: &str) -> Result<(), Refusal> {
    if token.owner == who || token.renewers.iter().any(|renewer| renewer == who) {
        return Ok(());
    }
    Err(refusal(ErrorCode::DelegationTokenOwnerMismatch, "only the token's owner or a renewer can change it"))
}

fn ending_in(token: &DelegationTokenRecord<'static>, now: Timestamp, millis: i64) -> DelegationTokenRecord<'static> {
    let ends = now.plus_millis(millis).0.min(token.max_timestamp);
    DelegationTokenRecord { expiration_timestamp: ends, ..token.clone() }
}

fn removed(token: &DelegationTokenRecord<'_>) -> VersionedRecord {
    let token_id = Cow::Owned(token.token_id.to_string());
    (RemoveDelegationTokenRecord { token_id, ..RemoveDelegationTokenRecord::default() }.into(), 0)
}

fn refusal(code: ErrorCode, why: &'static str) -> Refusal {
    Refusal::new(code, why)
}

#[cfg(test)]
mod tests;
