//! SCRAM (RFC 5802, RFC 7677) as implemented by Kafka: both sides prove that they know the password without sending it.
//!
//! The server stores only a [`ScramCredential`], in the metadata log. Like Kafka, this module does not normalize
//! usernames and passwords with SASLprep.

use crate::error::AuthError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use std::num::NonZeroU32;
use subtle::ConstantTimeEq;

/// Minimum iteration count of a credential (RFC 7677).
pub const ITERATIONS_MIN: i32 = 4096;
/// Maximum iteration count, as in Kafka. A higher count would only waste client CPU time.
pub const ITERATIONS_MAX: i32 = 16384;
/// The GS2 header for no channel binding and no authorization ID.
const GS2_HEADER_NO_BINDING: &str = "n,,";
/// The extension that marks the username as a delegation token ID (KIP-48).
const TOKEN_EXTENSION: &str = "tokenauth=true";

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256,
    /// SCRAM-SHA-512.
    Sha512,
}

impl ScramHash {
    /// Returns the mechanism code used in requests and in the metadata log.
    #[must_use]
    pub const fn code(self) -> i8 {
        match self {
            ScramHash::Sha256 => 1,
            ScramHash::Sha512 => 2,
        }
    }

    /// Returns the hash function for a mechanism code.
    #[must_use]
    pub const fn from_code(code: i8) -> Option<ScramHash> {
        match code {
            1 => Some(ScramHash::Sha256),
            2 => Some(ScramHash::Sha512),
            _ => None,
        }
    }

    const fn hmac_algorithm(self) -> hmac::Algorithm {
        match self {
            ScramHash::Sha256 => hmac::HMAC_SHA256,
            ScramHash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn compute_hmac(self, key: &[u8], text: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac_algorithm(), key), text)
            .as_ref()
            .to_vec()
    }

    fn digest(self, bytes: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            ScramHash::Sha256 => &digest::SHA256,
            ScramHash::Sha512 => &digest::SHA512,
        };
        digest::digest(algorithm, bytes).as_ref().to_vec()
    }

    /// Computes the salted password, from which the client key and server key are derived.
    #[must_use]
    pub fn salted_password(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Vec<u8> {
        let (algorithm, length) = match self {
            ScramHash::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, digest::SHA256_OUTPUT_LEN),
            ScramHash::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, digest::SHA512_OUTPUT_LEN),
        };
        let mut salted = vec![0; length];
        pbkdf2::derive(
            algorithm,
            iterations,
            salt,
            password.as_bytes(),
            &mut salted,
        );
        salted
    }
}

/// A server-side SCRAM credential. It can verify a client but cannot be used to authenticate as one.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The random per-credential salt.
    pub salt: Vec<u8>,
    /// The hash of the client's key.
    pub stored_key: Vec<u8>,
    /// The key with which the server proves that it knows the password.
    pub server_key: Vec<u8>,
    /// The PBKDF2 iteration count.
    pub iterations: i32,
}

impl std::fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScramCredential")
            .field("iterations", &self.iterations)
            .finish_non_exhaustive()
    }
}

impl ScramCredential {
    /// Derives a credential from a password.
    #[must_use]
    pub fn from_password(
        hash: ScramHash,
        password: &str,
        salt: Vec<u8>,
        iterations: NonZeroU32,
    ) -> Self {
        let salted = hash.salted_password(password, &salt, iterations);
        let iterations = i32::try_from(iterations.get()).unwrap_or(i32::MAX);
        Self::from_salted_password(hash, &salted, salt, iterations)
    }

    /// Derives a credential from a salted password, which is what a client sends to change its password.
    #[must_use]
    pub fn from_salted_password(
        hash: ScramHash,
        salted: &[u8],
        salt: Vec<u8>,
        iterations: i32,
    ) -> Self {
        let stored_key = hash.digest(&hash.compute_hmac(salted, b"Client Key"));
        Self {
            salt,
            stored_key,
            server_key: hash.compute_hmac(salted, b"Server Key"),
            iterations,
        }
    }

    /// Returns whether the credential was derived from `password`. The comparison takes constant time.
    #[must_use]
    pub fn matches_password(&self, hash: ScramHash, password: &str) -> bool {
        let Some(iterations) = u32::try_from(self.iterations)
            .ok()
            .and_then(NonZeroU32::new)
        else {
            return false;
        };
        let derived = Self::from_password(hash, password, self.salt.clone(), iterations);
        derived.stored_key.ct_eq(&self.stored_key).into()
    }

    /// Returns a fake credential for an unknown user. No password matches it. The same username always gets the same
    /// salt, so an attacker cannot tell the fake credential from a real one (attack S29 in
    /// `docs/internals/attacks.md`).
    #[must_use]
    pub fn for_unknown_user(hash: ScramHash, user: &str, secret: &[u8]) -> Self {
        let derive = |label: &str| hash.compute_hmac(secret, format!("{label}:{user}").as_bytes());
        let mut salt = derive("salt");
        salt.truncate(SALT_BYTES);
        Self {
            salt,
            stored_key: derive("stored key"),
            server_key: derive("server key"),
            iterations: ITERATIONS_MIN,
        }
    }
}

/// Salt length in bytes, as used by Kafka's tools.
pub(crate) const SALT_BYTES: usize = 16;

/// The SCRAM client-first message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientFirstMessage {
    /// The GS2 header: `n,,` or `n,a=NAME,`.
    header: String,
    /// The client-first message without its GS2 header. The client's proof is computed over this text.
    client_first_bare: String,
    pub(crate) authorization_id: String,
    pub(crate) user: String,
    nonce: String,
    /// Whether `user` is a delegation token ID.
    pub(crate) is_token: bool,
}

impl ClientFirstMessage {
    /// Parses the client-first message of a client whose username is already known. Accepts the GS2 flag `y`, which
    /// means that the client supports channel binding but believes that the server does not.
    pub(crate) fn parse_for_user(user: &str, message: &[u8]) -> Option<ClientFirstMessage> {
        let text = std::str::from_utf8(message).ok()?;
        let bare = text
            .strip_prefix("n,,")
            .or_else(|| text.strip_prefix("y,,"))?;
        let nonce = parse_nonce(bare.split(',').nth(1)?)?;

        Some(ClientFirstMessage {
            header: text[..text.len() - bare.len()].to_owned(),
            client_first_bare: bare.to_owned(),
            authorization_id: String::new(),
            user: user.to_owned(),
            nonce: nonce.to_owned(),
            is_token: false,
        })
    }

    /// Parses a message. Returns `None` if it is malformed, requests channel binding, or has a mandatory extension.
    pub(crate) fn parse(message: &[u8]) -> Option<ClientFirstMessage> {
        let text = std::str::from_utf8(message).ok()?;
        let (authorization_id, bare) = text.strip_prefix("n,")?.split_once(',')?;
        let authorization_id = match authorization_id {
            "" => String::new(),
            named => unescape_username(named.strip_prefix("a=")?)?,
        };

        let mut parts = bare.split(',');
        let user = unescape_username(parts.next()?.strip_prefix("n=")?)?;
        let nonce = parse_nonce(parts.next()?)?;
        if user.is_empty() {
            return None;
        }
        let is_token = parts.any(|extension| extension.eq_ignore_ascii_case(TOKEN_EXTENSION));

        let header = text[..text.len() - bare.len()].to_owned();
        Some(ClientFirstMessage {
            header,
            client_first_bare: bare.to_owned(),
            authorization_id,
            user,
            nonce: nonce.to_owned(),
            is_token,
        })
    }
}

/// The server's state between its first and final messages.
#[derive(Debug)]
pub(crate) struct ScramChallenge {
    hash: ScramHash,
    credential: ScramCredential,
    client_first: ClientFirstMessage,
    nonce: String,
    message: String,
}

impl ScramChallenge {
    /// Creates the challenge for a client-first message. `nonce` must never be reused.
    pub(crate) fn new(
        hash: ScramHash,
        credential: ScramCredential,
        client_first: ClientFirstMessage,
        nonce: &str,
    ) -> Self {
        let nonce = format!("{}{nonce}", client_first.nonce);
        let message = format!(
            "r={nonce},s={},i={}",
            STANDARD.encode(&credential.salt),
            credential.iterations
        );

        Self {
            hash,
            credential,
            client_first,
            nonce,
            message,
        }
    }

    /// Returns the user name or token ID that the client has sent, and the credential that its proof must match.
    pub(crate) fn account(&self) -> (&str, &ScramCredential) {
        (&self.client_first.user, &self.credential)
    }

    /// Returns the server-first message.
    pub(crate) fn server_first_message(&self) -> &[u8] {
        self.message.as_bytes()
    }

    /// Returns whether `message` is a client-final message from librdkafka before 2.6.1, which repeats the client
    /// nonce. Kafka has rejected such messages since version 4 (CVE-2024-56128).
    pub(crate) fn is_from_old_librdkafka(&self, message: &[u8]) -> bool {
        let nonce = format!(",r={}{},", self.client_first.nonce, self.nonce);
        std::str::from_utf8(message).is_ok_and(|text| text.contains(&nonce))
    }

    /// Verifies the client's proof and returns the server-final message.
    pub(crate) fn verify_client_final(&self, message: &[u8]) -> Option<Vec<u8>> {
        let text = std::str::from_utf8(message).ok()?;
        let (without_proof, proof) = text.rsplit_once(",p=")?;

        let mut parts = without_proof.split(',');
        let binding = STANDARD.decode(parts.next()?.strip_prefix("c=")?).ok()?;
        let nonce = parts.next()?.strip_prefix("r=")?;
        // The client must repeat its header, which the proof does not otherwise cover, and this
        // exchange's nonce, which prevents a replay.
        if binding != self.client_first.header.as_bytes() || nonce != self.nonce {
            return None;
        }

        let auth_message = format!(
            "{},{},{without_proof}",
            self.client_first.client_first_bare, self.message
        );
        let stored_key = &self.credential.stored_key;
        let client_signature = self.hash.compute_hmac(stored_key, auth_message.as_bytes());
        // RFC 5802, section 3: the proof is ClientKey XOR ClientSignature, and StoredKey is H(ClientKey).
        let client_key = xor(&STANDARD.decode(proof).ok()?, &client_signature)?;
        let is_valid = bool::from(self.hash.digest(&client_key).ct_eq(stored_key));
        if !is_valid {
            return None;
        }

        let server_key = &self.credential.server_key;
        let server_signature = self.hash.compute_hmac(server_key, auth_message.as_bytes());
        Some(format!("v={}", STANDARD.encode(server_signature)).into_bytes())
    }
}

/// The client side of a SCRAM exchange.
#[derive(Debug)]
pub(crate) struct ScramClient {
    hash: ScramHash,
    password: crate::Secret,
    client_first_bare: String,
    nonce: String,
    /// The expected server-final message, set once the proof is sent.
    expected_server_final: Option<String>,
}

impl ScramClient {
    pub(crate) fn new(
        hash: ScramHash,
        user: &str,
        password: &crate::Secret,
        is_token: bool,
        nonce: &str,
    ) -> Self {
        let extension = if is_token {
            format!(",{TOKEN_EXTENSION}")
        } else {
            String::new()
        };
        let client_first_bare = format!("n={},r={nonce}{extension}", escape_username(user));

        Self {
            hash,
            password: password.clone(),
            client_first_bare,
            nonce: nonce.to_owned(),
            expected_server_final: None,
        }
    }

    pub(crate) fn client_first_message(&self) -> Vec<u8> {
        format!("{GS2_HEADER_NO_BINDING}{}", self.client_first_bare).into_bytes()
    }

    /// Responds to the server-first message, or verifies the server-final message, which needs no response.
    pub(crate) fn respond(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, AuthError> {
        let text = std::str::from_utf8(message)
            .map_err(|_| "the server's SCRAM message is not valid UTF-8".to_owned())?;

        let Some(expected) = &self.expected_server_final else {
            return self.respond_to_challenge(text).map(Some);
        };
        if text != expected {
            let reason = "invalid SCRAM server signature: the server does not know the password \
                          and may be an impostor";
            return Err(reason.into());
        }
        Ok(None)
    }

    /// Returns the client-final message, and remembers the server-final message to expect (RFC 5802, section 3).
    fn respond_to_challenge(&mut self, server_first: &str) -> Result<Vec<u8>, AuthError> {
        let (nonce, salt, iterations) = self
            .parse_challenge(server_first)
            .ok_or_else(|| "the server's SCRAM message is malformed".to_owned())?;
        check_iterations(iterations)?;

        let hash = self.hash;
        let salted = hash.salted_password(self.password.expose_secret(), &salt, iterations);
        let without_proof = format!("c={},r={nonce}", STANDARD.encode(GS2_HEADER_NO_BINDING));
        let auth_message = format!("{},{server_first},{without_proof}", self.client_first_bare);

        let client_key = hash.compute_hmac(&salted, b"Client Key");
        let stored_key = hash.digest(&client_key);
        let client_signature = hash.compute_hmac(&stored_key, auth_message.as_bytes());
        let proof = xor(&client_key, &client_signature)
            .expect("the key and signature should have the same length");

        let server_key = hash.compute_hmac(&salted, b"Server Key");
        let server_signature = hash.compute_hmac(&server_key, auth_message.as_bytes());
        self.expected_server_final = Some(format!("v={}", STANDARD.encode(server_signature)));

        Ok(format!("{without_proof},p={}", STANDARD.encode(proof)).into_bytes())
    }

    /// Parses the server-first message into its nonce, salt and iteration count.
    pub(crate) fn parse_challenge<'m>(
        &self,
        text: &'m str,
    ) -> Option<(&'m str, Vec<u8>, NonZeroU32)> {
        let mut parts = text.split(',');
        let nonce = parts.next()?.strip_prefix("r=")?;
        let salt = STANDARD.decode(parts.next()?.strip_prefix("s=")?).ok()?;
        let iterations = parts.next()?.strip_prefix("i=")?.parse().ok()?;

        // The server must append its own nonce to the client's nonce. Otherwise an attacker could replay an earlier
        // exchange.
        let extends_client_nonce = nonce.len() > self.nonce.len() && nonce.starts_with(&self.nonce);
        extends_client_nonce.then_some((nonce, salt, iterations))
    }
}

/// Rejects an iteration count from the server that is outside the allowed range.
fn check_iterations(iterations: NonZeroU32) -> Result<(), AuthError> {
    let allowed = i64::from(ITERATIONS_MIN)..=i64::from(ITERATIONS_MAX);
    if allowed.contains(&i64::from(iterations.get())) {
        return Ok(());
    }

    let reason = format!(
        "the server requested {iterations} SCRAM iterations; the allowed range is {ITERATIONS_MIN} to {ITERATIONS_MAX}"
    );
    Err(reason.into())
}

fn xor(left: &[u8], right: &[u8]) -> Option<Vec<u8>> {
    if left.len() != right.len() {
        return None;
    }

    let pairs = left.iter().zip(right);
    Some(pairs.map(|(left, right)| left ^ right).collect())
}

/// Parses the attribute `r=NONCE`. Returns `None` if the nonce is empty or not printable.
fn parse_nonce(attribute: &str) -> Option<&str> {
    let nonce = attribute.strip_prefix("r=")?;
    let is_valid = !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then_some(nonce)
}

fn escape_username(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Unescapes a SCRAM username. Returns `None` if an equals sign does not start `=2C` or `=3D`.
fn unescape_username(name: &str) -> Option<String> {
    if name.contains('\0') {
        return None;
    }

    // NUL stands in for an escaped equals sign, so that any remaining equals sign is invalid.
    let plain = name.replace("=2C", ",").replace("=3D", "\0");
    if plain.contains('=') {
        return None;
    }
    Some(plain.replace('\0', "="))
}

#[cfg(test)]
mod tests;
