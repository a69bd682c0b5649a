//! SASL/OAUTHBEARER (RFC 7628): the client presents a signed JSON Web Token (JWT), which is verified with the identity
//! provider's public keys.
//!
//! Only asymmetric signatures are accepted. `none` is rejected, and so are shared-secret algorithms, which could be
//! tricked into using a public key as the secret. Keys come from the node's configuration, never from the token.
//!
//! Signatures are verified with `ring`, which TLS also uses. The `jsonwebtoken` crate is unsuitable: it needs a second
//! cryptography stack of about 15 crates, and it reads the system clock, which the simulator replaces.

use crate::error::AuthError;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// The server's error response, which the client acknowledges with [`ERROR_ACK`].
pub(crate) const INVALID_TOKEN_RESPONSE: &str = "{\"status\":\"invalid_token\"}";
pub(crate) const ERROR_ACK: &[u8] = &[1];
/// The separator between the parts of a client message.
const KEY_VALUE_PAIR_SEPARATOR: char = '\u{1}';
/// Maximum number of keys in a key set. A limit is needed because a token without a key ID is checked against every
/// key. Identity providers use far fewer keys than this.
const KEYS_MAX: usize = 64;

/// Builds the client's initial response.
pub(crate) fn initial_response(token: &str) -> Vec<u8> {
    format!("n,,{KEY_VALUE_PAIR_SEPARATOR}auth=Bearer {token}{KEY_VALUE_PAIR_SEPARATOR}{KEY_VALUE_PAIR_SEPARATOR}")
        .into_bytes()
}

/// A parsed client message. Any SASL extensions in it are ignored, because only custom callback handlers would use
/// them.
pub(crate) struct ClientMessage<'m> {
    pub(crate) authorization_id: &'m str,
    pub(crate) token: &'m str,
}

/// Parses a client's initial response: `n,[a=NAME],` and then key-value pairs, one of which is `auth=Bearer TOKEN`.
pub(crate) fn parse_message(message: &[u8]) -> Option<ClientMessage<'_>> {
    let text = std::str::from_utf8(message).ok()?;
    let (header, pairs) = text
        .strip_suffix(KEY_VALUE_PAIR_SEPARATOR)?
        .split_once(KEY_VALUE_PAIR_SEPARATOR)?;

    let authorization_id = match header.strip_prefix("n,")?.strip_suffix(',')? {
        "" => "",
        attribute => attribute.strip_prefix("a=")?,
    };

    let bearer = pairs
        .split(KEY_VALUE_PAIR_SEPARATOR)
        .find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = bearer.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("bearer") {
        return None;
    }

    Some(ClientMessage {
        authorization_id,
        token: token.trim(),
    })
}

/// A validated token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerToken {
    /// The user that the token identifies.
    pub principal: String,
    /// The expiration time, in ms since the Unix epoch.
    pub expires_at_ms: i64,
}

/// A listener's token validation rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BearerValidator {
    /// The accepted audiences (`sasl.oauthbearer.expected.audience`). If empty, any audience is accepted.
    pub audiences: Vec<String>,
    /// The required issuer (`sasl.oauthbearer.expected.issuer`). If `None`, any issuer is accepted.
    pub issuer: Option<String>,
    /// `sasl.oauthbearer.clock.skew.seconds`.
    pub clock_skew_seconds: i64,
    /// `sasl.oauthbearer.sub.claim.name`.
    pub subject_claim: String,
}

impl BearerValidator {
    /// Validates a token's signature and claims.
    ///
    /// # Errors
    /// Returns the reason that the token is invalid, for the server log. The message never contains the token.
    pub fn validate_token(
        &self,
        token: &str,
        keys: &KeySet,
        now_ms: i64,
    ) -> Result<BearerToken, AuthError> {
        let (signed, signature) = token
            .rsplit_once('.')
            .ok_or("the token is not a JSON Web Token")?;
        let (header, claims) = signed
            .split_once('.')
            .ok_or("the token is not a JSON Web Token")?;

        let header = decode_jwt_part(header).ok_or("the token header is malformed")?;
        let signature = URL_SAFE_NO_PAD
            .decode(signature)
            .map_err(|_| "the token signature is malformed")?;

        // RFC 7515, section 4.1.11: reject critical extensions, because none are supported.
        if header.get("crit").is_some() {
            return Err("the token header has an unsupported critical extension (crit)".into());
        }
        // The claims are untrusted until the signature is verified, so they are parsed only afterward.
        keys.verify_jwt_signature(&header, signed.as_bytes(), &signature)?;

        let claims = decode_jwt_part(claims).ok_or("the token claims are malformed")?;
        self.check_claims(&claims, now_ms)
    }

    /// Checks the validity period, issuer and audience of a token whose signature is valid, and returns its subject.
    fn check_claims(&self, claims: &Value, now_ms: i64) -> Result<BearerToken, AuthError> {
        let skew_ms = self.clock_skew_seconds.saturating_mul(1000);
        let expires_at_ms =
            time_claim_ms(claims, "exp").ok_or("the token has no expiration time (exp)")?;
        if expires_at_ms.saturating_add(skew_ms) <= now_ms {
            return Err("the token has expired".into());
        }

        // The later of the two times applies. A missing claim sorts first.
        let not_before_ms = time_claim_ms(claims, "nbf").max(time_claim_ms(claims, "iat"));
        let not_before_ms = not_before_ms.ok_or("the token has no issue time (iat)")?;
        if not_before_ms.saturating_sub(skew_ms) > now_ms {
            return Err("the token is not valid yet".into());
        }

        let issuer = claims.get("iss").and_then(Value::as_str);
        if self.issuer.is_some() && issuer != self.issuer.as_deref() {
            return Err("the token has an unexpected issuer (iss)".into());
        }
        if !self.accepts_audience(claims) {
            return Err("the token has an unexpected audience (aud)".into());
        }

        let subject = claims.get(&self.subject_claim).and_then(Value::as_str);
        let principal = subject.unwrap_or_default().trim();
        if principal.is_empty() {
            return Err(format!("the token has no subject ({})", self.subject_claim).into());
        }

        Ok(BearerToken {
            principal: principal.to_owned(),
            expires_at_ms,
        })
    }

    /// Returns whether the `aud` claim names an expected audience. Any token is accepted if none is configured.
    fn accepts_audience(&self, claims: &Value) -> bool {
        if self.audiences.is_empty() {
            return true;
        }

        let audiences = match claims.get("aud") {
            Some(Value::Array(audiences)) => audiences.as_slice(),
            Some(audience) => std::slice::from_ref(audience),
            None => return false,
        };
        let mut names = audiences.iter().filter_map(Value::as_str);
        names.any(|name| self.audiences.iter().any(|expected| expected == name))
    }
}

/// Returns a claim that holds seconds since the Unix epoch, converted to milliseconds.
fn time_claim_ms(claims: &Value, name: &str) -> Option<i64> {
    let seconds = claims.get(name)?.as_f64()?;
    Some((seconds * 1000.0) as i64)
}

/// Returns the username stored in the given claim of a token. Does not validate the token, which is left to the server
/// that receives it.
#[must_use]
pub fn unverified_user(token: &str, claim: &str) -> Option<String> {
    let claims = decode_jwt_part(token.split('.').nth(1)?)?;
    claims
        .get(claim)
        .and_then(Value::as_str)
        .map(|name| name.trim().to_owned())
}

fn decode_jwt_part(part: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// The public keys of an identity provider (RFC 7517).
#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<JsonWebKey>);

#[derive(Clone, Debug)]
struct JsonWebKey {
    id: Option<String>,
    /// The algorithm that the key is restricted to, if any.
    algorithm: Option<String>,
    material: PublicKeyMaterial,
}

#[derive(Clone, Debug)]
enum PublicKeyMaterial {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl KeySet {
    /// Parses a JSON Web Key Set. Skips keys of unknown types and keys that are not for signing.
    ///
    /// # Errors
    /// Returns an error if the text is not a key set, or has no usable key or too many.
    pub fn parse(text: &[u8]) -> Result<KeySet, AuthError> {
        let text = text_file::decode(text)
            .map_err(|error| format!("the key set is not valid JSON: {error}"))?;
        let set: Value = serde_json::from_str(&text)
            .map_err(|error| format!("the key set is not valid JSON: {error}"))?;
        let keys = set
            .get("keys")
            .and_then(Value::as_array)
            .ok_or("the key set has no `keys` array")?;

        let keys: Vec<JsonWebKey> = keys.iter().filter_map(parse_jwk).collect();
        match keys.len() {
            0 => Err("the key set contains no RSA, EC or Ed25519 signing key".into()),
            1..=KEYS_MAX => Ok(KeySet(keys)),
            count => {
                Err(format!("the key set contains {count} keys; the limit is {KEYS_MAX}").into())
            }
        }
    }

    /// Succeeds if any key that matches the header's key ID and algorithm verifies `signature` over `signed`.
    fn verify_jwt_signature(
        &self,
        header: &Value,
        signed: &[u8],
        signature: &[u8],
    ) -> Result<(), AuthError> {
        let algorithm = header
            .get("alg")
            .and_then(Value::as_str)
            .ok_or("the token header has no algorithm (alg)")?;
        let key_id = header.get("kid").and_then(Value::as_str);

        let mut has_matching_key = false;
        for key in self.0.iter().filter(|key| key.matches(key_id, algorithm)) {
            if key.material.verify_signature(algorithm, signed, signature) {
                return Ok(());
            }
            has_matching_key = true;
        }

        if !has_matching_key {
            return Err("the identity provider has no key matching the token".into());
        }
        let algorithm = sanitize_algorithm(algorithm);
        let reason = format!(
            "the token signature ({algorithm}) does not match the identity provider's keys"
        );
        Err(reason.into())
    }
}

impl JsonWebKey {
    /// Returns whether a token with this key ID and algorithm may have been signed with this key.
    fn matches(&self, key_id: Option<&str>, algorithm: &str) -> bool {
        let matches_id = key_id.is_none() || self.id.as_deref() == key_id;
        let allows_algorithm = self
            .algorithm
            .as_deref()
            .is_none_or(|allowed| allowed == algorithm);
        matches_id && allows_algorithm
    }
}

/// Sanitizes an algorithm name for logging, because it is untrusted input.
fn sanitize_algorithm(algorithm: &str) -> String {
    algorithm
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(8)
        .collect()
}

/// Parses a JSON Web Key. Returns `None` if it is malformed, of an unsupported type, or not for signing.
fn parse_jwk(key: &Value) -> Option<JsonWebKey> {
    let text = |name: &str| key.get(name).and_then(Value::as_str);
    if let Some(purpose) = text("use")
        && purpose != "sig"
    {
        return None;
    }

    let material = match (text("kty")?, text("crv")) {
        ("RSA", _) => PublicKeyMaterial::Rsa {
            n: decode_jwk_field(key, "n")?,
            e: decode_jwk_field(key, "e")?,
        },
        ("EC", Some("P-256")) => PublicKeyMaterial::P256(decode_curve_point(key, 32)?),
        ("EC", Some("P-384")) => PublicKeyMaterial::P384(decode_curve_point(key, 48)?),
        ("OKP", Some("Ed25519")) => PublicKeyMaterial::Ed25519(decode_jwk_field(key, "x")?),
        _ => return None,
    };

    Some(JsonWebKey {
        id: text("kid").map(str::to_owned),
        algorithm: text("alg").map(str::to_owned),
        material,
    })
}

fn decode_jwk_field(key: &Value, name: &str) -> Option<Vec<u8>> {
    let text = key.get(name)?.as_str()?;
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// Builds an uncompressed elliptic curve point from a key's `x` and `y` coordinates.
fn decode_curve_point(key: &Value, coordinate_bytes: usize) -> Option<Vec<u8>> {
    const UNCOMPRESSED_POINT_TAG: u8 = 4;

    let mut point = vec![UNCOMPRESSED_POINT_TAG];
    for name in ["x", "y"] {
        let coordinate = decode_jwk_field(key, name)?;
        // Some providers omit leading zeros, although the standard requires them.
        let padding = coordinate_bytes.checked_sub(coordinate.len())?;
        point.resize(point.len() + padding, 0);
        point.extend(coordinate);
    }
    Some(point)
}

impl PublicKeyMaterial {
    /// Verifies a signature. The algorithm must match the key type, so that an attacker cannot have a public key used
    /// as an HMAC secret.
    fn verify_signature(&self, algorithm: &str, signed: &[u8], tag: &[u8]) -> bool {
        let by_point = |algorithm, point: &[u8]| {
            UnparsedPublicKey::new(algorithm, point)
                .verify(signed, tag)
                .is_ok()
        };

        match self {
            PublicKeyMaterial::Rsa { n, e } => {
                let parameters = match algorithm {
                    "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
                    "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
                    "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
                    "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
                    "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
                    "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return false,
                };

                RsaPublicKeyComponents { n, e }
                    .verify(parameters, signed, tag)
                    .is_ok()
            }
            PublicKeyMaterial::P256(point) => {
                algorithm == "ES256" && by_point(&signature::ECDSA_P256_SHA256_FIXED, point)
            }
            PublicKeyMaterial::P384(point) => {
                algorithm == "ES384" && by_point(&signature::ECDSA_P384_SHA384_FIXED, point)
            }
            PublicKeyMaterial::Ed25519(point) => {
                algorithm == "EdDSA" && by_point(&signature::ED25519, point)
            }
        }
    }
}

#[cfg(test)]
mod tests;
