//! Fuzz targets for everything that a client can send before it has authenticated. No input may authenticate
//! successfully without valid credentials.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use auth::{
    BearerToken, BearerValidator, CredentialStore, KeySet, Mechanism, SaslServer, SaslStepResult,
    ScramCredential, ScramHash, Secret, Version1Certificate,
};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http_server::{Request, Response, normalize_path, route_by};
use pgwire::{Handshake, HandshakeStep};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use schema_formats::registry::RegistryState;
use schema_formats::rest::RequiredPermission;
use std::io::Cursor;
use std::sync::LazyLock;

/// The time at which tokens are checked.
const NOW_MS: i64 = 1_750_000_000_000;
/// The memory allowance per byte of parsed text.
const HEAP_ALLOWANCE_PER_INPUT_BYTE: usize = 256;

/// An identity provider that generates a new key in each process, so that no fuzz input can contain a valid signature.
struct IdentityProvider {
    key: EcdsaKeyPair,
    keys: KeySet,
    validator: BearerValidator,
}

static PROVIDER: LazyLock<IdentityProvider> = LazyLock::new(|| {
    let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
    let document =
        EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("key generation should succeed");
    let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random)
        .expect("the generated key should be valid");
    let point = key.public_key().as_ref();
    let [x, y] = [&point[1..33], &point[33..]].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    let set =
        format!(r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"one","x":"{x}","y":"{y}"}}]}}"#);
    let rules = BearerValidator {
        audiences: vec!["kafka".into()],
        issuer: None,
        clock_skew_seconds: 30,
        subject_claim: "sub".into(),
    };
    IdentityProvider {
        key,
        keys: KeySet::parse(set.as_bytes()).expect("the key set should parse"),
        validator: rules,
    }
});

/// A credential store in which every user exists, with a password that the fuzzer cannot know.
struct AnyUserCredentials;

impl CredentialStore for AnyUserCredentials {
    fn is_password(&self, _: &str, _: &Secret) -> bool {
        false
    }
    fn scram_credential(&self, hash: ScramHash, _: &str) -> Option<ScramCredential> {
        Some(ScramCredential::from_salted_password(
            hash,
            b"unknown",
            b"salt".to_vec(),
            4096,
        ))
    }
    fn delegation_token(
        &self,
        hash: ScramHash,
        id: &str,
    ) -> Option<(String, ScramCredential, i64)> {
        Some((
            "owner".to_owned(),
            self.scram_credential(hash, id)?,
            i64::MAX,
        ))
    }
    fn validate_bearer_token(&self, token: &str) -> Result<BearerToken, auth::AuthError> {
        PROVIDER
            .validator
            .validate_token(token, &PROVIDER.keys, NOW_MS)
    }
    fn new_nonce(&self) -> String {
        "server".to_owned()
    }
    fn fake_salt_secret(&self) -> &[u8] {
        b"node"
    }
}

/// Fuzzes SASL authentication. The input is a byte that selects the mechanism, followed by length-prefixed client
/// messages.
pub fn fuzz_sasl(data: &[u8]) {
    let mechanisms = [
        Mechanism::Plain,
        Mechanism::Scram(ScramHash::Sha256),
        Mechanism::Scram(ScramHash::Sha512),
        Mechanism::OauthBearer,
    ];
    let mut take = FuzzInput(data);
    let mut login = SaslServer::new(mechanisms[usize::from(take.read_u8()) % mechanisms.len()]);
    with_heap_limit(
        data.len(),
        HEAP_ALLOWANCE_PER_INPUT_BYTE * data.len(),
        || {
            while !take.is_empty() {
                match login.step(take.read_prefixed(), &AnyUserCredentials) {
                    Ok(SaslStepResult::Continue(_)) => {}
                    Ok(SaslStepResult::Done(_, authenticated)) => {
                        panic!("authenticated without credentials: {authenticated:?}")
                    }
                    Err(_) => break,
                }
            }
        },
    );
}

/// Fuzzes JWT validation. The input is a length-prefixed header and claims, followed by a key set. The token is
/// validated twice: once with a valid signature, so that the claims are parsed, and once with a forged signature.
pub fn fuzz_jwt(data: &[u8]) {
    let IdentityProvider {
        key,
        keys,
        validator,
    } = &*PROVIDER;
    let mut take = FuzzInput(data);
    let signed = [take.read_prefixed(), take.read_prefixed()]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let signature = key
        .sign(&SystemRandom::new(), signed.as_bytes())
        .expect("signing should succeed");
    let token = |signature: &[u8]| format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature));
    with_heap_limit(
        data.len(),
        HEAP_ALLOWANCE_PER_INPUT_BYTE * data.len(),
        || {
            if let Ok(checked) = validator.validate_token(&token(signature.as_ref()), keys, NOW_MS)
            {
                assert!(
                    !checked.principal.is_empty() && checked.expires_at_ms > NOW_MS - 30_000,
                    "{checked:?}"
                );
            }
            let forged = token(&take.0[..take.0.len().min(64)]);
            assert!(
                validator.validate_token(&forged, keys, NOW_MS).is_err(),
                "a forged token was accepted"
            );
            drop(auth::unverified_user(&forged, "sub"));
            drop(
                KeySet::parse(take.0)
                    .map(|other| validator.validate_token(&forged, &other, NOW_MS)),
            );
        },
    );
}

/// Fuzzes the parser of X.509 version 1 certificates, which reads a peer's certificate before it is verified.
pub fn fuzz_certificate(data: &[u8]) {
    with_heap_limit(
        data.len(),
        HEAP_ALLOWANCE_PER_INPUT_BYTE * data.len(),
        || drop(Version1Certificate::parse(data)),
    );
}

/// Fuzzes the Postgres startup handshake. The input is the client's bytes in length-prefixed chunks.
pub fn fuzz_postgres_startup(data: &[u8]) {
    let (mut take, mut handshake) = (
        FuzzInput(data),
        Handshake::new((1, 2), Some(&AnyUserCredentials), true),
    );
    with_heap_limit(
        data.len(),
        HEAP_ALLOWANCE_PER_INPUT_BYTE * data.len(),
        || {
            while !take.is_empty() {
                handshake = match handshake.receive(take.read_prefixed(), &mut Vec::new()) {
                    Ok(HandshakeStep::Pending(next) | HandshakeStep::StartTls(next)) => next,
                    Ok(HandshakeStep::Ready(_)) => panic!("authenticated without credentials"),
                    Ok(
                        HandshakeStep::Cancel(_)
                        | HandshakeStep::Rejected(_)
                        | HandshakeStep::TlsRequired,
                    )
                    | Err(_) => break,
                };
            }
        },
    );
}

/// Fuzzes all HTTP request processing that happens before authentication.
pub fn fuzz_http(data: &[u8]) {
    let handler = |request: Request| async move {
        let head = schema_formats::rest::Request {
            method: request.method().as_str(),
            path: request.path(),
            query: request.query(),
            accept: request.accept_header(),
            ..Default::default()
        };
        drop((
            request.cookie("session"),
            request.base_url("localhost"),
            RequiredPermission::for_path(&RegistryState::default(), &head),
        ));
        match (request.credentials(), request.read_body().await) {
            (Err(response), _) => response,
            (_, Err(rejected)) => rejected.into(),
            (Ok(_), Ok(_)) => Response::text(401, "unknown user"),
        }
    };
    let router = route_by(normalize_path, axum::Router::new().fallback(handler));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("the runtime should build");
    // The client stays connected until it has read the responses; an early end of input would cancel its requests.
    let input =
        tokio::io::AsyncReadExt::chain(Cursor::new(data.to_vec()), Cursor::new(b"\0\r\n\r\n"));
    let served = http_server::serve_connection(tokio::io::join(input, tokio::io::sink()), router);
    with_heap_limit(
        data.len(),
        HEAP_ALLOWANCE_PER_INPUT_BYTE * data.len(),
        || drop(runtime.block_on(served)),
    );
}
