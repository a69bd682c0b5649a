use super::*;
use crate::{Settings, UNLIMITED_QUOTA};
use auth::Secret;
use auth::TokenKey;
use protocol::messages::create_delegation_token_request::CreatableRenewers;
use std::collections::BTreeMap;
use types::{MonotonicTime, Offset, SeededRng};

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const NOW_MS: i64 = 1_000 * DAY_MS;

fn controller(tokens: Option<DelegationTokenConfig>) -> Controller {
    let settings = Settings {
        node_id: types::NodeId(1),
        cluster_id: "c".to_owned(),
        num_partitions: 1,
        default_replication_factor: 1,
        delete_topic_enable: true,
        session_timeout_ms: 9000,
        unclean_recovery_timeout_ms: 15_000,
        partition_changes_per_batch: crate::PARTITION_CHANGES_PER_BATCH,
        node_configs: BTreeMap::new(),
        tokens,
    };
    Controller::new(settings, SeededRng::new(1))
}

fn controller_with_tokens() -> Controller {
    let key = TokenKey::new(&Secret::new("key"));
    controller(Some(DelegationTokenConfig {
        key,
        lifetime_ms_max: 7 * DAY_MS,
        expiry_time_ms: DAY_MS,
    }))
}

fn request_context(principal: &str, wall_time: i64) -> ControllerRequestContext<'_> {
    let (wall_time, now, log_end) = (Timestamp(wall_time), MonotonicTime(0), Offset(0));
    ControllerRequestContext {
        version: 3,
        now,
        wall_time,
        log_end,
        kraft_version: 1,
        principal,
        host: None,
        charge_quota: UNLIMITED_QUOTA,
    }
}

fn apply_records<R>(controller: &mut Controller, decision: ControllerResult<R>) -> R {
    decision
        .records
        .iter()
        .for_each(|(record, _)| controller.apply(record));
    decision.response
}

type CreateTokenResult = Result<CreateDelegationTokenResponse<'static>, ErrorCode>;

fn create(
    controller: &mut Controller,
    by: &str,
    request: &CreateDelegationTokenRequest<'_>,
) -> CreateTokenResult {
    let decision = controller.create_token(request, &request_context(by, NOW_MS));
    let reply = apply_records(controller, decision);
    match ErrorCode::from_code(reply.error_code) {
        Some(ErrorCode::None) => Ok(reply),
        code => Err(code.expect("the error code should be known")),
    }
}

fn renew(
    controller: &mut Controller,
    by: &str,
    wall: i64,
    hmac: &[u8],
    millis: i64,
) -> Result<i64, ErrorCode> {
    let request = RenewDelegationTokenRequest {
        hmac: hmac.into(),
        renew_period_ms: millis,
        ..Default::default()
    };
    let decision = controller
        .renew_token(&request, &request_context(by, wall))
        .map_err(|error| error.code)?;
    Ok(apply_records(controller, decision).expiry_timestamp_ms)
}

fn expire(
    controller: &mut Controller,
    by: &str,
    wall: i64,
    hmac: &[u8],
    millis: i64,
) -> Result<i64, ErrorCode> {
    let request = ExpireDelegationTokenRequest {
        hmac: hmac.into(),
        expiry_time_period_ms: millis,
        ..Default::default()
    };
    let decision = controller
        .expire_token(&request, &request_context(by, wall))
        .map_err(|error| error.code)?;
    Ok(apply_records(controller, decision).expiry_timestamp_ms)
}

fn request_for_owner(
    kind: &'static str,
    name: &'static str,
) -> CreateDelegationTokenRequest<'static> {
    CreateDelegationTokenRequest {
        owner_principal_type: Some(kind.into()),
        owner_principal_name: Some(name.into()),
        ..CreateDelegationTokenRequest::default()
    }
}

/// The timestamps match those that Apache Kafka 4.4.0 returned with its default configs.
#[test]
fn token_is_created_renewed_and_expired() {
    let mut controller = controller_with_tokens();
    let token = create(
        &mut controller,
        "User:alice",
        &CreateDelegationTokenRequest::default(),
    )
    .expect("the token should be created");
    assert_eq!(
        (&*token.principal_type, &*token.principal_name),
        ("User", "alice")
    );
    assert_eq!(
        (
            token.issue_timestamp_ms,
            token.expiry_timestamp_ms,
            token.max_timestamp_ms
        ),
        { (NOW_MS, NOW_MS + DAY_MS, NOW_MS + 7 * DAY_MS) }
    );
    assert_eq!((token.token_id.len(), token.hmac.len()), (22, 64));
    assert!(
        controller
            .image()
            .delegation_token(&token.token_id)
            .is_some()
    );
    let later = NOW_MS + 6 * HOUR_MS;
    assert_eq!(
        renew(&mut controller, "User:alice", later, &token.hmac, 10_000),
        Ok(later + 10_000)
    );
    assert_eq!(
        renew(&mut controller, "User:alice", later, &token.hmac, -1),
        Ok(later + DAY_MS)
    );
    assert_eq!(
        expire(&mut controller, "User:alice", later, &token.hmac, 1_000),
        Ok(later + 1_000)
    );
    let late = later + 1_001;
    assert_eq!(
        renew(&mut controller, "User:alice", late, &token.hmac, -1),
        Err(ErrorCode::DelegationTokenExpired)
    );
    assert_eq!(
        expire(&mut controller, "User:alice", late, &token.hmac, 0),
        Err(ErrorCode::DelegationTokenExpired)
    );
    assert_eq!(
        expire(&mut controller, "User:alice", late, &token.hmac, -1),
        Ok(late)
    );
    assert_eq!(
        renew(&mut controller, "User:alice", late, &token.hmac, -1),
        Err(ErrorCode::DelegationTokenNotFound)
    );
}

#[test]
fn token_cannot_outlive_its_max_lifetime() {
    let mut controller = controller_with_tokens();
    let short = CreateDelegationTokenRequest {
        max_lifetime_ms: HOUR_MS,
        ..CreateDelegationTokenRequest::default()
    };
    let token = create(&mut controller, "User:alice", &short).expect("the token should be created");
    assert_eq!(
        (token.expiry_timestamp_ms, token.max_timestamp_ms),
        (NOW_MS + HOUR_MS, NOW_MS + HOUR_MS)
    );
    assert_eq!(
        renew(
            &mut controller,
            "User:alice",
            NOW_MS + 1,
            &token.hmac,
            DAY_MS
        ),
        Ok(NOW_MS + HOUR_MS)
    );
    let long = CreateDelegationTokenRequest {
        max_lifetime_ms: i64::MAX,
        ..CreateDelegationTokenRequest::default()
    };
    let token = create(&mut controller, "User:alice", &long).expect("the token should be created");
    assert_eq!(token.max_timestamp_ms, NOW_MS + 7 * DAY_MS);
    let old = controller.remove_expired_tokens(Timestamp(NOW_MS + HOUR_MS + 1));
    apply_records(
        &mut controller,
        ControllerResult {
            records: old,
            response: (),
        },
    );
    let left: Vec<_> = controller
        .image()
        .delegation_tokens()
        .map(|token| token.token_id.to_string())
        .collect();
    assert_eq!(
        left,
        [token.token_id],
        "the short-lived token should be removed"
    );
}

/// A user who is neither the owner nor a renewer cannot renew or expire a token, even if that user requested the token
/// or has ACLs on it.
/// Covers attack S36 of `docs/internals/attacks.md`.
#[test]
fn only_owner_and_renewers_can_renew_or_expire_a_token() {
    let mut controller = controller_with_tokens();
    let renewers = |kind: &'static str| {
        let renewer = CreatableRenewers {
            principal_type: kind.into(),
            principal_name: "bob".into(),
            ..CreatableRenewers::default()
        };
        CreateDelegationTokenRequest {
            renewers: vec![renewer],
            ..request_for_owner("User", "carol")
        }
    };
    assert_eq!(
        create(&mut controller, "User:alice", &renewers("Group")),
        Err(ErrorCode::InvalidPrincipalType)
    );
    let token = create(&mut controller, "User:alice", &renewers("User"))
        .expect("the token should be created");
    assert_eq!(
        (
            &*token.principal_name,
            &*token.token_requester_principal_name
        ),
        ("carol", "alice")
    );
    for (principal, may) in [
        ("User:bob", true),
        ("User:carol", true),
        ("User:alice", false),
        ("Group:carol", false),
    ] {
        let expected = if may {
            Ok(NOW_MS + DAY_MS)
        } else {
            Err(ErrorCode::DelegationTokenOwnerMismatch)
        };
        assert_eq!(
            renew(&mut controller, principal, NOW_MS, &token.hmac, -1),
            expected,
            "{principal}"
        );
        let ended = expire(&mut controller, principal, NOW_MS, &token.hmac, DAY_MS);
        assert_eq!(ended, expected, "{principal}");
    }
    assert_eq!(
        renew(&mut controller, "User:bob", NOW_MS, b"guess", -1),
        Err(ErrorCode::DelegationTokenNotFound)
    );
}

/// A token always authenticates as a `User`, so an owner of any other principal type must be rejected.
/// Covers attack S37 of `docs/internals/attacks.md`.
#[test]
fn token_owner_must_be_an_ordinary_user() {
    for (kind, name) in [
        ("Group", "admin"),
        ("", "admin"),
        ("User", "*"),
        ("User", "ANONYMOUS"),
    ] {
        let created = create(
            &mut controller_with_tokens(),
            "User:alice",
            &request_for_owner(kind, name),
        );
        assert_eq!(
            created,
            Err(ErrorCode::InvalidPrincipalType),
            "{kind}:{name}"
        );
    }
}

/// The number of tokens per user is limited because every node keeps all tokens in memory.
/// Covers attack S47 of `docs/internals/attacks.md`.
#[test]
fn token_creation_fails_when_user_reaches_token_limit() {
    let mut controller = controller_with_tokens();
    for number in 0..TOKENS_MAX {
        let (requester, token_id) = (Cow::Borrowed("User:alice"), Cow::Owned(number.to_string()));
        controller.apply(
            &DelegationTokenRecord {
                requester,
                token_id,
                ..DelegationTokenRecord::default()
            }
            .into(),
        );
    }
    let request = CreateDelegationTokenRequest::default();
    assert_eq!(
        create(&mut controller, "User:alice", &request),
        Err(ErrorCode::PolicyViolation)
    );
    assert!(create(&mut controller, "User:bob", &request).is_ok());
}

#[test]
fn tokens_are_disabled_without_a_secret_key() {
    let mut controller = controller(None);
    let request = CreateDelegationTokenRequest::default();
    assert_eq!(
        create(&mut controller, "User:alice", &request),
        Err(ErrorCode::DelegationTokenAuthDisabled)
    );
    assert_eq!(
        renew(&mut controller, "User:alice", NOW_MS, b"x", -1),
        Err(ErrorCode::DelegationTokenAuthDisabled)
    );
}

#[test]
fn tokens_go_with_the_last_credential_of_their_owner_or_requester() {
    use protocol::messages::alter_user_scram_credentials_request::{
        AlterUserScramCredentialsRequest, ScramCredentialDeletion,
    };

    let mut controller = controller_with_tokens();
    for (requester, owner) in [
        ("User:alice", "alice"),
        ("User:alice", "bob"),
        ("User:bob", "alice"),
        ("User:bob", "bob"),
    ] {
        let request = CreateDelegationTokenRequest {
            owner_principal_type: Some("User".into()),
            owner_principal_name: Some(owner.into()),
            ..CreateDelegationTokenRequest::default()
        };
        create(&mut controller, requester, &request).unwrap();
    }
    for hash in [auth::ScramHash::Sha256, auth::ScramHash::Sha512] {
        let credential = auth::ScramCredential::for_unknown_user(hash, "alice", b"secret");
        controller.apply(&crate::scram_record("alice", hash, credential).0);
    }

    let remaining_tokens = [1, 2].map(|mechanism| {
        let request = AlterUserScramCredentialsRequest {
            deletions: vec![ScramCredentialDeletion {
                name: "alice".into(),
                mechanism,
                ..ScramCredentialDeletion::default()
            }],
            ..AlterUserScramCredentialsRequest::default()
        };
        let decision = controller.alter_scram_credentials(&request);
        apply_records(&mut controller, decision);
        controller.image().delegation_tokens().count()
    });

    assert_eq!(remaining_tokens, [4, 1]);
}
