//! Creates, renews and expires delegation tokens, and removes expired ones (KIP-48, KIP-373). Responses match Kafka's.

use crate::settings::DelegationTokenConfig;
use crate::{Controller, ControllerRequestContext, ControllerResult, VersionedRecord};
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
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Timestamp};

/// Maximum number of delegation tokens per requester. The limit is needed because any user can create tokens and every
/// node keeps all tokens in memory (attack S47 in `docs/internals/attacks.md`).
const TOKENS_MAX: usize = 10_000;
/// Maximum combined size in bytes of the owner's name and the renewers' names in one token.
const PRINCIPAL_BYTES_MAX: usize = 2_048;

/// The only principal type that can authenticate.
const USER_PRINCIPAL_TYPE: &str = "User";
/// First CreateDelegationToken version whose response includes the token's requester.
const REQUESTER_MIN_VERSION: i16 = 3;

impl Controller {
    /// Handles CreateDelegationToken. The token's owner is the requester, unless the request specifies another.
    #[must_use]
    pub fn create_token(
        &mut self,
        request: &CreateDelegationTokenRequest<'_>,
        ctx: &ControllerRequestContext<'_>,
    ) -> ControllerResult<CreateDelegationTokenResponse<'static>> {
        let requester = Principal::parse(ctx.principal).unwrap_or(Principal {
            principal_type: USER_PRINCIPAL_TYPE,
            name: "",
        });
        let owner = requested_owner(request).unwrap_or(requester);

        let mut response = CreateDelegationTokenResponse {
            principal_type: Cow::Owned(owner.principal_type.to_owned()),
            principal_name: Cow::Owned(owner.name.to_owned()),
            ..CreateDelegationTokenResponse::default()
        };
        if ctx.version >= REQUESTER_MIN_VERSION {
            response.token_requester_principal_type = requester.principal_type.to_owned().into();
            response.token_requester_principal_name = requester.name.to_owned().into();
        }

        let (record, hmac) = match self.new_token(request, owner, requester, ctx) {
            Ok(token) => token,
            Err(code) => {
                response.error_code = code.code();
                return ControllerResult::response_only(response);
            }
        };

        response.issue_timestamp_ms = record.issue_timestamp;
        response.expiry_timestamp_ms = record.expiration_timestamp;
        response.max_timestamp_ms = record.max_timestamp;
        response.token_id = record.token_id.clone();
        response.hmac = Cow::Owned(hmac);
        ControllerResult {
            records: vec![(record.into(), 0)],
            response,
        }
    }

    /// Validates a request for a token, and returns the record and the HMAC of the new token.
    fn new_token(
        &mut self,
        request: &CreateDelegationTokenRequest<'_>,
        owner: Principal<'_>,
        requester: Principal<'_>,
        ctx: &ControllerRequestContext<'_>,
    ) -> Result<(DelegationTokenRecord<'static>, Vec<u8>), ErrorCode> {
        let Some(config) = self.settings.tokens.clone() else {
            return Err(ErrorCode::DelegationTokenAuthDisabled);
        };
        if !self.metadata_version().has_delegation_tokens() {
            return Err(ErrorCode::UnsupportedVersion);
        }

        let requester = requester.to_string();
        check_principals(request, owner)?;
        self.check_token_limits(request, owner, &requester)?;

        let now = ctx.wall_time;
        let lifetime_ms = clamp_duration(request.max_lifetime_ms, config.lifetime_ms_max);
        let max_time = now.plus_millis(lifetime_ms);
        let expiry_time = now.plus_millis(config.expiry_time_ms).min(max_time);

        let token_id = self.random_uuid().to_string();
        let hmac = config.key.token_hmac(&token_id);
        let renewers = request
            .renewers
            .iter()
            .map(|renewer| format!("{}:{}", renewer.principal_type, renewer.principal_name));

        let record = DelegationTokenRecord {
            owner: Cow::Owned(owner.to_string()),
            requester: Cow::Owned(requester),
            renewers: renewers.map(Cow::Owned).collect(),
            issue_timestamp: now.0,
            max_timestamp: max_time.0,
            expiration_timestamp: expiry_time.0,
            token_id: Cow::Owned(token_id),
            ..DelegationTokenRecord::default()
        };
        Ok((record, hmac))
    }

    /// Checks the size of a new token, and the number of tokens that `requester` has created.
    fn check_token_limits(
        &self,
        request: &CreateDelegationTokenRequest<'_>,
        owner: Principal<'_>,
        requester: &str,
    ) -> Result<(), ErrorCode> {
        let mut principal_bytes = owner.name.len();
        for renewer in &request.renewers {
            principal_bytes += renewer.principal_type.len() + renewer.principal_name.len();
        }
        if principal_bytes > PRINCIPAL_BYTES_MAX {
            return Err(ErrorCode::PolicyViolation);
        }

        let tokens = self.image.delegation_tokens();
        let created = tokens.filter(|token| token.requester == requester);
        if created.count() >= TOKENS_MAX {
            return Err(ErrorCode::PolicyViolation);
        }

        Ok(())
    }

    /// Handles RenewDelegationToken. A token cannot be renewed beyond its maximum lifetime.
    ///
    /// # Errors
    ///
    /// Fails if the token does not exist or has expired, or if the requester is neither its owner nor a renewer.
    pub fn renew_token(
        &self,
        request: &RenewDelegationTokenRequest<'_>,
        ctx: &ControllerRequestContext<'_>,
    ) -> Result<ControllerResult<RenewDelegationTokenResponse>, ApiError> {
        let (config, token) = self.find_token(&request.hmac)?;
        check_not_expired(token, ctx.wall_time)?;
        check_owner_or_renewer(token, ctx.principal)?;

        let period_ms = clamp_duration(request.renew_period_ms, config.expiry_time_ms);
        let record = with_expiry_after(token, ctx.wall_time, period_ms);

        let response = RenewDelegationTokenResponse {
            expiry_timestamp_ms: record.expiration_timestamp,
            ..RenewDelegationTokenResponse::default()
        };
        Ok(ControllerResult {
            records: vec![(record.into(), 0)],
            response,
        })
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
        ctx: &ControllerRequestContext<'_>,
    ) -> Result<ControllerResult<ExpireDelegationTokenResponse>, ApiError> {
        let (_, token) = self.find_token(&request.hmac)?;
        check_owner_or_renewer(token, ctx.principal)?;

        let (record, expiry_timestamp_ms) = if request.expiry_time_period_ms < 0 {
            (removal_record(token), ctx.wall_time.0)
        } else {
            check_not_expired(token, ctx.wall_time)?;
            let record = with_expiry_after(token, ctx.wall_time, request.expiry_time_period_ms);
            let expiry_timestamp_ms = record.expiration_timestamp;
            ((record.into(), 0), expiry_timestamp_ms)
        };

        let response = ExpireDelegationTokenResponse {
            expiry_timestamp_ms,
            ..ExpireDelegationTokenResponse::default()
        };
        Ok(ControllerResult {
            records: vec![record],
            response,
        })
    }

    /// Returns the records that remove expired tokens.
    #[must_use]
    pub fn remove_expired_tokens(&self, now: Timestamp) -> Vec<VersionedRecord> {
        self.image
            .delegation_tokens()
            .filter(|token| is_expired(token, now))
            .map(removal_record)
            .collect()
    }

    /// Returns the records that remove the tokens whose HMAC one of `users` has received, as owner or as requester.
    pub(crate) fn remove_tokens_of(&self, users: &BTreeSet<&str>) -> Vec<VersionedRecord> {
        let is_listed = |principal: &str| {
            let user = principal.strip_prefix("User:");
            user.is_some_and(|user| users.contains(user))
        };

        self.image
            .delegation_tokens()
            .filter(|token| is_listed(&token.owner) || is_listed(&token.requester))
            .map(removal_record)
            .collect()
    }

    /// Finds the token with the given HMAC. The search does not stop at the first match, to avoid a timing side
    /// channel.
    fn find_token(
        &self,
        hmac: &[u8],
    ) -> Result<(&DelegationTokenConfig, &DelegationTokenRecord<'static>), ApiError> {
        let Some(config) = &self.settings.tokens else {
            let reason = "delegation tokens are not enabled on this cluster";
            return Err(ApiError::new(
                ErrorCode::DelegationTokenAuthDisabled,
                reason,
            ));
        };

        let tokens = self.image.delegation_tokens();
        let matching = tokens.filter(|token| config.key.verify_hmac(&token.token_id, hmac));
        let Some(token) = matching.last() else {
            let reason = "no delegation token matches this HMAC";
            return Err(ApiError::new(ErrorCode::DelegationTokenNotFound, reason));
        };

        Ok((config, token))
    }
}

/// Checks that the owner and the renewers of a new token are users.
fn check_principals(
    request: &CreateDelegationTokenRequest<'_>,
    owner: Principal<'_>,
) -> Result<(), ErrorCode> {
    // Kafka accepts other types of owners, so that there a token for `Group:admin` authenticates as `User:admin`.
    if owner.principal_type != USER_PRINCIPAL_TYPE {
        return Err(ErrorCode::InvalidPrincipalType);
    }

    // These names would be mistaken for the wildcard or anonymous principal (attack S37 in
    // `docs/internals/attacks.md`).
    if ["", "*", "ANONYMOUS"].contains(&owner.name) {
        return Err(ErrorCode::InvalidPrincipalType);
    }

    let mut renewers = request.renewers.iter();
    if renewers.any(|renewer| renewer.principal_type != USER_PRINCIPAL_TYPE) {
        return Err(ErrorCode::InvalidPrincipalType);
    }

    Ok(())
}

/// Returns the owner specified in the request, if any.
fn requested_owner<'a>(request: &'a CreateDelegationTokenRequest<'_>) -> Option<Principal<'a>> {
    let name = request
        .owner_principal_name
        .as_deref()
        .filter(|name| !name.is_empty())?;
    Some(Principal {
        principal_type: request.owner_principal_type.as_deref().unwrap_or_default(),
        name,
    })
}

/// Returns `requested_ms`, or `longest_ms` if `requested_ms` is zero, negative or greater than `longest_ms`.
fn clamp_duration(requested_ms: i64, longest_ms: i64) -> i64 {
    if requested_ms > 0 {
        requested_ms.min(longest_ms)
    } else {
        longest_ms
    }
}

fn is_expired(token: &DelegationTokenRecord<'_>, now: Timestamp) -> bool {
    token.max_timestamp.min(token.expiration_timestamp) < now.0
}

fn check_not_expired(token: &DelegationTokenRecord<'_>, now: Timestamp) -> Result<(), ApiError> {
    if is_expired(token, now) {
        let reason = "the delegation token has expired";
        return Err(ApiError::new(ErrorCode::DelegationTokenExpired, reason));
    }
    Ok(())
}

/// Checks that the principal is the token's owner or one of its renewers. ACLs cannot give any other principal the
/// right to renew or expire the token.
fn check_owner_or_renewer(
    token: &DelegationTokenRecord<'_>,
    principal: &str,
) -> Result<(), ApiError> {
    if token.owner == principal || token.renewers.iter().any(|renewer| renewer == principal) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::DelegationTokenOwnerMismatch,
        "only the token's owner or one of its renewers can renew or expire the token",
    ))
}

fn with_expiry_after(
    token: &DelegationTokenRecord<'static>,
    now: Timestamp,
    millis: i64,
) -> DelegationTokenRecord<'static> {
    let ends = now.plus_millis(millis).0.min(token.max_timestamp);
    DelegationTokenRecord {
        expiration_timestamp: ends,
        ..token.clone()
    }
}

fn removal_record(token: &DelegationTokenRecord<'_>) -> VersionedRecord {
    let record = RemoveDelegationTokenRecord {
        token_id: Cow::Owned(token.token_id.to_string()),
        ..RemoveDelegationTokenRecord::default()
    };
    (record.into(), 0)
}

#[cfg(test)]
mod tests;
