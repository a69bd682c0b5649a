//! `--add-scram`: initial SCRAM users of a new cluster, in the syntax of `kafka-storage`.

use auth::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramCredential, ScramHash};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use network::random_hex;
use protocol::metadata_record::MetadataRecord;
use std::num::NonZeroU32;
use types::ConfigError;

/// A user name and its SCRAM credential.
#[derive(Clone, Debug)]
pub(crate) struct NewUser {
    name: String,
    hash: ScramHash,
    credential: ScramCredential,
}

impl NewUser {
    /// Derives a credential with a random salt and the default iteration count.
    pub(super) fn with_password(name: &str, hash: ScramHash, password: &str) -> NewUser {
        let rounds =
            NonZeroU32::new(ITERATIONS_MIN.unsigned_abs()).expect("the minimum is positive");
        let credential =
            ScramCredential::from_password(hash, password, random_hex().into_bytes(), rounds);
        NewUser {
            name: name.to_owned(),
            hash,
            credential,
        }
    }

    pub(super) fn to_metadata_record(&self) -> (MetadataRecord<'static>, i16) {
        raft_runtime::scram_record(&self.name, self.hash, self.credential.clone())
    }
}

/// The keys allowed in a credential.
const CREDENTIAL_KEYS: [&str; 5] = [
    "name=",
    "password=",
    "iterations=",
    "salt=",
    "saltedpassword=",
];

/// The error for an argument with the wrong syntax. It does not quote the argument, which may contain a password.
const INVALID_SYNTAX: &str =
    "expected SCRAM-SHA-256=[name=NAME,password=PASSWORD], or the same with SCRAM-SHA-512";

/// Splits `text` after the known key that it starts with, if there is one.
fn split_key(text: &str) -> Option<(&'static str, &str)> {
    CREDENTIAL_KEYS
        .into_iter()
        .find_map(|key| Some((key, text.strip_prefix(key)?)))
}

/// Parses `SCRAM-SHA-256=[name=alice,password=alice-secret,iterations=8192]`. Base64 `salt` and `saltedpassword` may
/// replace the password.
pub(super) fn parse_scram_arg(text: &str) -> Result<NewUser, ConfigError> {
    let (mechanism, bracketed) = text.split_once('=').ok_or(INVALID_SYNTAX)?;
    let Ok(Mechanism::Scram(hash)) = Mechanism::parse(mechanism) else {
        return Err(INVALID_SYNTAX.into());
    };

    let list = bracketed
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .ok_or(INVALID_SYNTAX)?;
    let fields = CredentialFields::parse(list);

    let name = fields.non_empty("name=").ok_or(INVALID_SYNTAX)?;
    if ["*", "ANONYMOUS"].contains(&name) {
        let reason =
            format!("{name} is a reserved name and cannot authenticate; choose another name");
        return Err(reason.into());
    }

    Ok(NewUser {
        name: name.to_owned(),
        hash,
        credential: fields.to_credential(hash)?,
    })
}

/// The keys and values of a credential, in the order of the argument.
struct CredentialFields<'a>(Vec<(&'static str, &'a str)>);

impl<'a> CredentialFields<'a> {
    /// Splits `text` into keys and values. A comma ends a value only if a known key follows, because passwords may
    /// contain commas.
    fn parse(text: &'a str) -> CredentialFields<'a> {
        let mut fields = Vec::new();
        let mut rest = text;

        loop {
            let separator = rest
                .match_indices(',')
                .map(|(comma, _)| comma)
                .find(|comma| split_key(&rest[comma + 1..]).is_some());
            let field = &rest[..separator.unwrap_or(rest.len())];
            // Only the first field can lack a known key. It is then ignored.
            if let Some((key, value)) = split_key(field) {
                fields.push((key, value.trim_matches('"')));
            }

            match separator {
                Some(comma) => rest = &rest[comma + 1..],
                None => return CredentialFields(fields),
            }
        }
    }

    /// Derives the credential from the password, or from the salted password and its salt.
    fn to_credential(&self, hash: ScramHash) -> Result<ScramCredential, ConfigError> {
        let iterations = self.iterations()?;
        let salt = match self.get("salt=") {
            Some(text) => Some(decode_base64("salt=", text)?),
            None => None,
        };

        match (self.non_empty("password="), self.get("saltedpassword=")) {
            (Some(password), None) => {
                let salt = salt.unwrap_or_else(|| random_hex().into_bytes());
                let rounds =
                    NonZeroU32::new(iterations.unsigned_abs()).expect("the minimum is positive");
                Ok(ScramCredential::from_password(hash, password, salt, rounds))
            }
            (None, Some(text)) => {
                let salt =
                    salt.ok_or("saltedpassword requires the salt that was used to compute it")?;
                let salted = decode_base64("saltedpassword=", text)?;
                Ok(ScramCredential::from_salted_password(
                    hash, &salted, salt, iterations,
                ))
            }
            _ => Err("specify either password or saltedpassword".into()),
        }
    }

    fn iterations(&self) -> Result<i32, ConfigError> {
        let Some(text) = self.get("iterations=") else {
            return Ok(ITERATIONS_MIN);
        };

        let iterations = text.parse().map_err(|_| INVALID_SYNTAX)?;
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            let reason =
                format!("iterations must be between {ITERATIONS_MIN} and {ITERATIONS_MAX}");
            return Err(reason.into());
        }
        Ok(iterations)
    }

    /// Returns the first value of `key`.
    fn get(&self, key: &str) -> Option<&'a str> {
        let (_, value) = self.0.iter().find(|(name, _)| *name == key)?;
        Some(value)
    }

    fn non_empty(&self, key: &str) -> Option<&'a str> {
        self.get(key).filter(|value| !value.is_empty())
    }
}

fn decode_base64(key: &str, text: &str) -> Result<Vec<u8>, ConfigError> {
    STANDARD
        .decode(text)
        .map_err(|_| format!("{key} is not base64").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kafka_storage_scram_syntax() {
        let user = parse_scram_arg("SCRAM-SHA-256=[name=alice,iterations=8192,password=a,b=c]")
            .expect("the credential should parse");
        assert_eq!(
            (user.name.as_str(), user.credential.iterations),
            ("alice", 8192)
        );
        let rounds = NonZeroU32::new(8192).expect("8192 is not zero");
        let same = ScramCredential::from_password(
            user.hash,
            "a,b=c",
            user.credential.salt.clone(),
            rounds,
        );
        assert_eq!(user.credential, same);
        let salted = STANDARD.encode(ScramHash::Sha512.salted_password("x", b"salt", rounds));
        let text = format!(
            "SCRAM-SHA-512=[name=bob,iterations=8192,salt=\"c2FsdA==\",saltedpassword=\"{salted}\"]"
        );
        let same = ScramCredential::from_password(ScramHash::Sha512, "x", b"salt".to_vec(), rounds);
        assert_eq!(
            parse_scram_arg(&text)
                .expect("the credential should parse")
                .credential,
            same
        );
    }

    #[test]
    fn parse_errors_do_not_reveal_the_password() {
        for invalid in [
            "alice",
            "PLAIN=[name=a,password=s3cret]",
            "SCRAM-SHA-256=[password=s3cret]",
            "SCRAM-SHA-256=[name=a]",
            "SCRAM-SHA-256=[name=a,password=s3cret,iterations=1]",
            "SCRAM-SHA-256=[name=a,password=s3cret,saltedpassword=AAAA]",
            "SCRAM-SHA-256=[name=*,password=s3cret]",
        ] {
            let reason = parse_scram_arg(invalid).expect_err("the credential should be rejected");
            assert!(!reason.contains("s3cret"), "{reason}");
        }
    }
}
