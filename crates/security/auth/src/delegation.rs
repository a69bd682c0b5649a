//! Delegation tokens (KIP-48): time-limited credentials that a user creates for another application.
//!
//! The metadata log stores a token's ID. Its HMAC is derived from the ID with a key that all nodes share
//! (`delegation.token.secret.key`), exactly as in Kafka, so the HMAC itself is never stored.

use crate::scram::{ITERATIONS_MIN, SALT_BYTES, ScramCredential, ScramHash};
use crate::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use std::num::NonZeroU32;

/// The secret key from which token HMACs are derived.
#[derive(Clone, Debug)]
pub struct TokenKey(hmac::Key);

impl TokenKey {
    /// Creates a key from the config value.
    #[must_use]
    pub fn new(text: &Secret) -> Self {
        Self(hmac::Key::new(
            hmac::HMAC_SHA512,
            text.expose_secret().as_bytes(),
        ))
    }

    /// Returns a token's HMAC. Anyone who has it can authenticate, and renew or expire the token.
    #[must_use]
    pub fn token_hmac(&self, token_id: &str) -> Vec<u8> {
        hmac::sign(&self.0, token_id.as_bytes()).as_ref().to_vec()
    }

    /// Returns whether `secret` is the token's HMAC. Runs in constant time to prevent timing attacks (attack S36 in
    /// `docs/internals/attacks.md`).
    #[must_use]
    pub fn verify_hmac(&self, token_id: &str, secret: &[u8]) -> bool {
        hmac::verify(&self.0, token_id.as_bytes(), secret).is_ok()
    }

    /// Returns the token's server-side SCRAM credential. The password is the base64-encoded HMAC.
    #[must_use]
    pub fn credential(&self, hash: ScramHash, token_id: &str) -> ScramCredential {
        let password = STANDARD.encode(self.token_hmac(token_id));
        // Derive the salt from the token ID, because it only needs to be unique per token. The `salt:` prefix keeps it
        // from revealing a token's HMAC: no real token ID starts with that prefix.
        let mut salt = self.token_hmac(&format!("salt:{token_id}"));
        salt.truncate(SALT_BYTES);
        let rounds = u32::try_from(ITERATIONS_MIN)
            .ok()
            .and_then(NonZeroU32::new)
            .expect("ITERATIONS_MIN should be positive");
        ScramCredential::from_password(hash, &password, salt, rounds)
    }
}

#[cfg(test)]
mod tests {
    use super::TokenKey;
    use crate::Secret;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    /// The expected value is the HMAC that Apache Kafka 4.4.0 returned for this ID with
    /// `delegation.token.secret.key=key`.
    #[test]
    fn hmac_matches_kafka() {
        let key = TokenKey::new(&Secret::new("key"));
        let id = "VQu355YwThyopxDDkP8twQ";
        let secret = "MqSesLqS76OOjRMua8cGYGFx76+UBmnbbNP1ky30HzaQWOZC3dyGz1re/8dbKZ2hRHvXX4AE7q/IugABIjVMBg==";
        assert_eq!(STANDARD.encode(key.token_hmac(id)), secret);
    }

    /// An HMAC is valid only for the token ID and the secret key that it was derived from. Covers attack S36 of
    /// `docs/internals/attacks.md`.
    #[test]
    fn token_hmac_is_rejected_for_another_token_id_or_secret_key() {
        let key = TokenKey::new(&Secret::new("key"));
        let secret = key.token_hmac("one");
        assert!(key.verify_hmac("one", &secret));
        assert!(
            !key.verify_hmac("two", &secret)
                && !key.verify_hmac("one", &secret[..63])
                && !key.verify_hmac("one", &[])
        );
        assert!(!TokenKey::new(&Secret::new("kez")).verify_hmac("one", &secret));
    }
}
