//! Delegation tokens (KIP-48): a login that one user makes for another program, for a time.
//!
//! The metadata log keeps a token's id. Its secret is made of that by a key that all nodes have
//! (`delegation.token.secret.key`), in the same way as Kafka makes it, so that neither side has to keep it.

use crate::scram::{ITERATIONS_MIN, SALT_BYTES, ScramCredential, ScramHash};
use crate::secret::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use std::num::NonZeroU32;

/// The key that tokens are made with.
#[derive(Clone, Debug)]
pub struct TokenKey(hmac::Key);

impl TokenKey {
    /// The key of a config.
    #[must_use]
    pub fn new(text: &Secret) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA512, text.reveal().as_bytes()))
    }

    /// The secret of a token: who has it may log in, renew the token and end it.
    #[must_use]
    pub fn sign(&self, token_id: &str) -> Vec<u8> {
        hmac::sign(&self.0, token_id.as_bytes()).as_ref().to_vec()
    }

    /// Whether this is the secret of a token. It takes as long for a wrong one (S36).
    #[must_use]
    pub fn is_of(&self, token_id: &str, secret: &[u8]) -> bool {
        hmac::verify(&self.0, token_id.as_bytes(), secret).is_ok()
    }

    /// The part of a token that a server keeps for SCRAM, whose password is the secret as base64.
    #[must_use]
    pub fn credential(&self, hash: ScramHash, token_id: &str) -> ScramCredential {
        let password = STANDARD.encode(self.sign(token_id));
        // Any salt will do, as long as each token has its own. No id of a token begins like this.
        let mut salt = self.sign(&format!("salt:{token_id}"));
        salt.truncate(SALT_BYTES);
        let rounds = u32::try_from(ITERATIONS_MIN).ok().and_then(NonZeroU32::new).expect("ITERATIONS_MIN is positive");
        ScramCredential::of_password(hash, &password, salt, rounds)
    }
}

#[cfg(test)]
mod tests {
    use super::TokenKey;
    use crate::Secret;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    /// The secret that Apache Kafka 4.4.0 gave for this id, with `delegation.token.secret.key=key`.
    #[test]
    fn a_secret_is_kafkas() {
        let key = TokenKey::new(&Secret::new("key"));
        let id = "VQu355YwThyopxDDkP8twQ";
        let secret = "MqSesLqS76OOjRMua8cGYGFx76+UBmnbbNP1ky30HzaQWOZC3dyGz1re/8dbKZ2hRHvXX4AE7q/IugABIjVMBg==";
        assert_eq!(STANDARD.encode(key.sign(id)), secret);
    }

    #[test]
    fn s36_a_secret_is_of_one_token_and_one_key() {
        let key = TokenKey::new(&Secret::new("key"));
        let secret = key.sign("one");
        assert!(key.is_of("one", &secret));
        assert!(!key.is_of("two", &secret) && !key.is_of("one", &secret[..63]) && !key.is_of("one", &[]));
        assert!(!TokenKey::new(&Secret::new("kez")).is_of("one", &secret));
    }
}
