use super::{
    AuthenticatedClient, AuthenticationFailure, CredentialStore, Credentials, SaslClient,
    SaslServer, SaslStepResult,
};
use crate::{BearerToken, Mechanism, ScramCredential, ScramHash, Secret};
use std::num::NonZeroU32;

/// Test accounts: `alice` with password `right` for every mechanism, and her delegation token `id`.
struct TestCredentialStore;

fn credential(hash: ScramHash) -> ScramCredential {
    ScramCredential::from_password(
        hash,
        "right",
        b"salt".to_vec(),
        NonZeroU32::new(4096).expect("4096 should be nonzero"),
    )
}

impl CredentialStore for TestCredentialStore {
    fn is_password(&self, user: &str, password: &Secret) -> bool {
        user == "alice" && *password == Secret::new("right")
    }
    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        (user == "alice").then(|| credential(hash))
    }
    fn delegation_token(
        &self,
        hash: ScramHash,
        token_id: &str,
    ) -> Option<(String, ScramCredential, i64)> {
        (token_id == "id").then(|| ("alice".to_owned(), credential(hash), 7))
    }
    fn validate_bearer_token(&self, token: &str) -> Result<BearerToken, crate::AuthError> {
        let good = BearerToken {
            principal: "alice".to_owned(),
            expires_at_ms: 9,
        };
        if token == "right" {
            Ok(good)
        } else {
            Err("it has expired".into())
        }
    }
    fn new_nonce(&self) -> String {
        "theirs".to_owned()
    }
    fn fake_salt_secret(&self) -> &[u8] {
        b"secret"
    }
}

/// Runs an exchange to completion.
fn login(
    mechanism: Mechanism,
    credentials: &Credentials,
) -> Result<AuthenticatedClient, AuthenticationFailure> {
    run_exchange(SaslServer::new(mechanism), mechanism, credentials)
}

fn run_exchange(
    mut server: SaslServer,
    mechanism: Mechanism,
    credentials: &Credentials,
) -> Result<AuthenticatedClient, AuthenticationFailure> {
    let mut client = SaslClient::new(mechanism, credentials, "mine")
        .expect("the credentials should match the mechanism");
    let mut message = client.first_message();
    loop {
        match server.step(&message, &TestCredentialStore)? {
            SaslStepResult::Continue(response) => {
                let next = client
                    .respond(&response)
                    .expect("the client should accept the server's message");
                message = next.expect("the client should have another message to send");
            }
            SaslStepResult::Done(response, authenticated) => {
                assert_eq!(client.respond(&response), Ok(None));
                return Ok(authenticated);
            }
        }
    }
}

fn password_credentials(user: &str, password: &str, is_token: bool) -> Credentials {
    Credentials::Password {
        user: user.to_owned(),
        password: Secret::new(password),
        is_token,
    }
}

const PASSWORD_MECHANISMS: [Mechanism; 3] = [
    Mechanism::Plain,
    Mechanism::Scram(ScramHash::Sha256),
    Mechanism::Scram(ScramHash::Sha512),
];

#[test]
fn every_mechanism_authenticates_a_valid_user() {
    let alice = |credential_expiry_ms, via_delegation_token| {
        Ok(AuthenticatedClient {
            user: "alice".to_owned(),
            credential_expiry_ms,
            via_delegation_token,
        })
    };
    for mechanism in PASSWORD_MECHANISMS {
        assert_eq!(
            login(mechanism, &password_credentials("alice", "right", false)),
            alice(None, false),
            "{mechanism}"
        );
    }
    let token = Credentials::Bearer(Secret::new("right"));
    assert_eq!(login(Mechanism::OauthBearer, &token), alice(Some(9), false));
    let token = password_credentials("id", "right", true);
    assert_eq!(
        login(Mechanism::Scram(ScramHash::Sha256), &token),
        alice(Some(7), true)
    );
}

/// Postgres clients send the username before the SASL exchange and leave it empty in their SCRAM messages, so the
/// server must use the earlier one.
#[test]
fn scram_uses_username_sent_before_the_sasl_exchange() {
    let mechanism = Mechanism::Scram(ScramHash::Sha256);
    let login_as = |user: &str, known: &str| {
        run_exchange(
            SaslServer::scram_for_user(ScramHash::Sha256, user),
            mechanism,
            &password_credentials("", known, false),
        )
    };
    assert_eq!(
        login_as("alice", "right")
            .map(|authenticated| authenticated.user)
            .as_deref(),
        Ok("alice")
    );
    assert_eq!(login_as("alice", "wrong"), login_as("carol", "right"));
    assert!(login_as("alice", "wrong").is_err());
    let first = SaslServer::scram_for_user(ScramHash::Sha256, "alice")
        .step(b"y,,n=,r=mine", &TestCredentialStore);
    assert!(
        matches!(first, Ok(SaslStepResult::Continue(_))),
        "{first:?}"
    );
    // Channel binding is not supported.
    assert!(
        SaslServer::scram_for_user(ScramHash::Sha256, "alice")
            .step(b"p=tls-exporter,,n=,r=mine", &TestCredentialStore)
            .is_err()
    );
}

/// An attacker must not be able to learn whether a user exists.
/// Covers attack S26 of `docs/internals/attacks.md`.
#[test]
fn unknown_user_and_wrong_password_are_indistinguishable() {
    for mechanism in PASSWORD_MECHANISMS {
        let wrong_password = login(mechanism, &password_credentials("alice", "wrong", false))
            .expect_err("a wrong password should be rejected");
        assert_eq!(
            login(mechanism, &password_credentials("carol", "right", false)),
            Err(wrong_password),
            "{mechanism}"
        );
    }
    let error = login(Mechanism::Plain, &password_credentials("carol", "x", false))
        .expect_err("an unknown user should be rejected")
        .message;
    assert_eq!(error, "Authentication failed: Invalid username or password");
    let error = login(
        Mechanism::Scram(ScramHash::Sha512),
        &password_credentials("carol", "x", false),
    )
    .expect_err("an unknown user should be rejected")
    .message;
    let scram = "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-512";
    assert_eq!(error, scram);
}

/// A client that knows one user's password must not be able to act as another user.
/// Covers attack S27 of `docs/internals/attacks.md`.
#[test]
fn authorization_id_that_differs_from_authenticated_user_is_rejected() {
    for (mechanism, message) in [
        (Mechanism::Plain, &b"admin\0alice\0right"[..]),
        (
            Mechanism::Scram(ScramHash::Sha256),
            b"n,a=admin,n=alice,r=mine",
        ),
        (
            Mechanism::OauthBearer,
            b"n,a=admin,\x01auth=Bearer right\x01\x01",
        ),
    ] {
        let failure = SaslServer::new(mechanism)
            .step(message, &TestCredentialStore)
            .expect_err("a different authorization ID should be rejected");
        assert!(
            failure
                .message
                .contains("authorization id that is different"),
            "{failure:?}"
        );
    }
}

#[test]
fn invalid_bearer_token_fails_login_after_client_acknowledges_the_error() {
    let failure = login(
        Mechanism::OauthBearer,
        &Credentials::Bearer(Secret::new("old")),
    )
    .expect_err("it has expired");
    assert_eq!(
        (failure.message.as_str(), failure.detail.as_deref()),
        ("{\"status\":\"invalid_token\"}", Some("it has expired"))
    );
}

/// librdkafka before 2.6.1 sends a SCRAM nonce that the server rejects. The logged reason must say so, because users
/// would otherwise assume that their password is wrong.
#[test]
fn old_librdkafka_is_identified_in_the_failure_reason() {
    let mut server = SaslServer::new(Mechanism::Scram(ScramHash::Sha256));
    assert!(matches!(
        server.step(b"n,,n=alice,r=mine", &TestCredentialStore),
        Ok(SaslStepResult::Continue(_))
    ));
    let failure = server
        .step(b"c=biws,r=mineminetheirs,p=AAAA", &TestCredentialStore)
        .expect_err("a mismatched nonce should be rejected");
    assert!(
        failure
            .detail
            .is_some_and(|reason| reason.contains("2.6.1"))
    );
    assert!(
        failure
            .message
            .ends_with("invalid credentials with SASL mechanism SCRAM-SHA-256")
    );
}

/// Messages with a malformed username or password must fail authentication.
/// Covers attack S30 of `docs/internals/attacks.md`.
#[test]
fn malformed_sasl_messages_are_rejected_by_every_mechanism() {
    let long = "u".repeat(1024 * 1024);
    for mechanism in Mechanism::ALL {
        for invalid in [
            &b""[..],
            b"\0",
            b"\0\0\0\0",
            b"\xff\xfe",
            b"n,,n=,r=x",
            long.as_bytes(),
        ] {
            assert!(
                SaslServer::new(mechanism)
                    .step(invalid, &TestCredentialStore)
                    .is_err(),
                "{mechanism} {:?}",
                &invalid[..invalid.len().min(9)]
            );
        }
    }
}
