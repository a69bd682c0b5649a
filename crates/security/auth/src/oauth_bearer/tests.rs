use super::{BearerToken, BearerValidator, KeySet, parse_message};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

const NOW_MS: i64 = 1_700_000_000_000;

struct TestIdentityProvider {
    key: EcdsaKeyPair,
    random: SystemRandom,
}

impl TestIdentityProvider {
    fn new() -> TestIdentityProvider {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random)
            .expect("key generation should succeed");
        let key = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random)
            .expect("the generated key should parse");
        TestIdentityProvider { key, random }
    }

    fn keys(&self) -> KeySet {
        let point = self.key.public_key().as_ref();
        let (x, y) = (
            URL_SAFE_NO_PAD.encode(&point[1..33]),
            URL_SAFE_NO_PAD.encode(&point[33..]),
        );
        let set = json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "one", "use": "sig", "x": x, "y": y}]});
        KeySet::parse(set.to_string().as_bytes()).expect("the key set should parse")
    }

    fn sign_token(&self, header: &Value, claims: &Value) -> String {
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let signed = format!("{}.{}", encode(header), encode(claims));
        let signature = self
            .key
            .sign(&self.random, signed.as_bytes())
            .expect("signing should succeed");
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

fn validator() -> BearerValidator {
    BearerValidator {
        audiences: vec!["kafka".to_owned()],
        issuer: Some("https://id.example".to_owned()),
        clock_skew_seconds: 30,
        subject_claim: "sub".to_owned(),
    }
}

fn jwt_header() -> Value {
    json!({"alg": "ES256", "kid": "one"})
}

fn claims() -> Value {
    let now = NOW_MS / 1000;
    json!({"sub": "alice", "aud": ["web", "kafka"], "iss": "https://id.example", "iat": now, "exp": now + 60})
}

#[test]
fn valid_token_yields_its_principal() {
    let provider = TestIdentityProvider::new();
    let checked = validator().validate_token(
        &provider.sign_token(&jwt_header(), &claims()),
        &provider.keys(),
        NOW_MS,
    );
    assert_eq!(
        checked,
        Ok(BearerToken {
            principal: "alice".to_owned(),
            expires_at_ms: NOW_MS + 60_000
        })
    );
}

/// A token is accepted only if it is signed with a provider key of the matching type, is within its validity period,
/// and has the expected audience.
/// Covers attack S31 of `docs/internals/attacks.md`.
#[test]
fn bearer_token_with_invalid_signature_or_claims_is_rejected() {
    let provider = TestIdentityProvider::new();
    let with = |mut object: Value, name: &str, value: Value| {
        object[name] = value;
        object
    };
    let now = NOW_MS / 1000;
    let assert_rejected = |header: Value, claims: Value, reason: &str| {
        let error = validator().validate_token(
            &provider.sign_token(&header, &claims),
            &provider.keys(),
            NOW_MS,
        );
        let error = error.expect_err("the token should be rejected");
        assert!(error.contains(reason), "{error}");
    };
    for other in ["none", "HS256", "RS256", "ES384"] {
        assert_rejected(
            with(jwt_header(), "alg", json!(other)),
            claims(),
            "does not match the identity provider's keys",
        );
    }
    assert_rejected(with(jwt_header(), "kid", json!("two")), claims(), "no key");
    assert_rejected(
        with(jwt_header(), "crit", json!(["b64"])),
        claims(),
        "extension",
    );
    assert_rejected(
        jwt_header(),
        with(claims(), "exp", json!(now - 31)),
        "expired",
    );
    assert_rejected(
        jwt_header(),
        with(claims(), "exp", Value::Null),
        "no expiration time",
    );
    assert_rejected(
        jwt_header(),
        with(claims(), "nbf", json!(now + 31)),
        "not valid yet",
    );
    assert_rejected(jwt_header(), with(claims(), "iat", Value::Null), "iat");
    assert_rejected(
        jwt_header(),
        with(claims(), "iss", json!("https://other.example")),
        "unexpected issuer",
    );
    assert_rejected(
        jwt_header(),
        with(claims(), "aud", json!("web")),
        "unexpected audience",
    );
    assert_rejected(
        jwt_header(),
        with(claims(), "sub", json!(" ")),
        "no subject",
    );
    let foreign_token = TestIdentityProvider::new().sign_token(&jwt_header(), &claims());
    assert!(
        validator()
            .validate_token(&foreign_token, &provider.keys(), NOW_MS)
            .is_err()
    );
    let good = provider.sign_token(&jwt_header(), &claims());
    let unsigned = &good[..=good.rfind('.').expect("the token should contain a period")];
    for invalid in ["", ".", "..", "a.b.c", unsigned] {
        assert!(
            validator()
                .validate_token(invalid, &provider.keys(), NOW_MS)
                .is_err(),
            "{invalid}"
        );
    }
}

#[test]
fn key_set_without_a_public_signing_key_is_rejected() {
    for invalid in [
        "",
        "{}",
        r#"{"keys":[]}"#,
        r#"{"keys":[{"kty":"oct","k":"AAAA"}]}"#,
    ] {
        assert!(KeySet::parse(invalid.as_bytes()).is_err(), "{invalid}");
    }
    let encryption = r#"{"keys":[{"kty":"RSA","use":"enc","n":"AQAB","e":"AQAB"}]}"#;
    assert!(KeySet::parse(encryption.as_bytes()).is_err());
}

#[test]
fn oauthbearer_client_message_with_sasl_extensions_is_parsed() {
    let message = parse_message(b"n,a=bob,\x01auth=Bearer a.b.c\x01traceId=1\x01\x01")
        .expect("the message should parse");
    assert_eq!((message.authorization_id, message.token), ("bob", "a.b.c"));
    for invalid in [
        &b""[..],
        b"\x01",
        b"n,,\x01\x01",
        b"n,,\x01auth=Basic a\x01\x01",
        b"y,,\x01auth=Bearer a\x01\x01",
    ] {
        assert!(parse_message(invalid).is_none(), "{invalid:?}");
    }
}

/// Such messages overflow the stack of a parser that recurses for each character or extension.
#[test]
fn oauthbearer_client_message_with_long_fields_is_parsed() {
    let user = "b".repeat(100_000);
    let extensions = "trace=1\x01".repeat(20_000);
    let text = format!("n,a={user},\x01{extensions}auth=Bearer a.b.c\x01\x01");

    let message = parse_message(text.as_bytes()).expect("the message should parse");
    assert_eq!((message.authorization_id, message.token), (&*user, "a.b.c"));
}
