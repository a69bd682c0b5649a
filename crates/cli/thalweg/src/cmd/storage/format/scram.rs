//! `--add-scram`: initial SCRAM users of a new cluster, in the syntax of `kafka-storage`.

use auth::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramCredential, ScramHash};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use network::random_hex;
use protocol::metadata_record::MetadataRecord;
use std::num::NonZeroU32;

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

/// Parses `SCRAM-SHA-256=[name=alice,password=alice-secret,iterations=8192]`. Base64 `salt` and `saltedpassword` may
/// replace the password.
pub(super) fn parse_scram_arg(text: &str) -> Result<NewUser, String> {
    let invalid = || {
        "expected SCRAM-SHA-256=[name=NAME,password=PASSWORD], or the same with SCRAM-SHA-512"
            .to_owned()
    };
    let (mechanism, rest) = text.split_once('=').ok_or_else(invalid)?;
    let Ok(Mechanism::Scram(hash)) = Mechanism::parse(mechanism) else {
        return Err(invalid());
    };
    let inner = rest
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .ok_or_else(invalid)?;
    let value = |word: &str| {
        split_key_values(inner)
            .find(|(name, _)| *name == word)
            .map(|(_, value)| value)
    };
    let name = value("name=")
        .filter(|name| !name.is_empty())
        .ok_or_else(invalid)?
        .to_owned();
    if ["*", "ANONYMOUS"].contains(&name.as_str()) {
        return Err(format!(
            "{name} is a reserved name and cannot authenticate; choose another name"
        ));
    }
    let iterations = value("iterations=")
        .map_or(Ok(ITERATIONS_MIN), str::parse)
        .map_err(|_| invalid())?;
    let rounds =
        Some(iterations).filter(|rounds| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(rounds));
    let rounds = rounds.and_then(|rounds| NonZeroU32::new(rounds.unsigned_abs()));
    let rounds = rounds.ok_or_else(|| {
        format!("iterations must be between {ITERATIONS_MIN} and {ITERATIONS_MAX}")
    })?;
    let decoded = |word: &str| {
        value(word).map(|text| {
            STANDARD
                .decode(text)
                .map_err(|_| format!("{word} is not base64"))
        })
    };
    let salt = decoded("salt=").transpose()?;
    let credential = match (
        value("password=").filter(|password| !password.is_empty()),
        decoded("saltedpassword="),
    ) {
        (Some(password), None) => {
            let salt = salt.unwrap_or_else(|| random_hex().into_bytes());
            ScramCredential::from_password(hash, password, salt, rounds)
        }
        (None, Some(salted)) => {
            let salt =
                salt.ok_or("saltedpassword requires the salt that was used to compute it")?;
            ScramCredential::from_salted_password(hash, &salted?, salt, iterations)
        }
        _ => return Err("specify either password or saltedpassword".to_owned()),
    };
    Ok(NewUser {
        name,
        hash,
        credential,
    })
}

/// Splits `text` into keys and values. A comma ends a value only if a known key follows, because passwords may contain
/// commas.
fn split_key_values(text: &str) -> impl Iterator<Item = (&'static str, &str)> {
    let key_at = |at: usize| {
        CREDENTIAL_KEYS
            .into_iter()
            .find(|word| text[at..].starts_with(word))
    };
    let commas = text.match_indices(',').map(|(at, _)| at + 1);
    let mut starts: Vec<usize> = std::iter::once(0)
        .chain(commas)
        .filter(|at| key_at(*at).is_some())
        .collect();
    starts.push(text.len() + 1);
    let value = move |pair: &[usize]| {
        let word = key_at(pair[0])?;
        Some((
            word,
            text[pair[0] + word.len()..pair[1] - 1].trim_matches('"'),
        ))
    };
    starts
        .windows(2)
        .filter_map(value)
        .collect::<Vec<_>>()
        .into_iter()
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
