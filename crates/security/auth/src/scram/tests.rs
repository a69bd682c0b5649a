use super::{
    ClientFirstMessage, ScramChallenge, ScramClient, ScramCredential, ScramHash, escape_username,
    unescape_username,
};
use crate::Secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::num::NonZeroU32;

/// The example of RFC 7677, section 3.
#[test]
fn scram_messages_match_rfc_7677_example() {
    let salt = STANDARD
        .decode("W22ZaJ0SNY7soEsUEjb6gQ==")
        .expect("the RFC's salt should be base64");
    let rounds = NonZeroU32::new(4096).expect("4096 should be nonzero");
    let credential = ScramCredential::from_password(ScramHash::Sha256, "pencil", salt, rounds);
    let first = ClientFirstMessage::parse(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO")
        .expect("the client-first message should parse");
    let challenge = ScramChallenge::new(
        ScramHash::Sha256,
        credential,
        first,
        "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
    );
    let expected =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    assert_eq!(
        std::str::from_utf8(challenge.server_first_message()),
        Ok(expected)
    );

    let mut client = ScramClient::new(
        ScramHash::Sha256,
        "user",
        &Secret::new("pencil"),
        false,
        "rOprNGfwEbeRWgbNEkqO",
    );
    let last = client
        .respond(challenge.server_first_message())
        .expect("the server-first message should be valid")
        .expect("the client should respond");
    let expected = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    assert_eq!(std::str::from_utf8(&last), Ok(expected));
    let proof = challenge
        .verify_client_final(&last)
        .expect("the client's proof should be valid");
    assert_eq!(
        std::str::from_utf8(&proof),
        Ok("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    );
    assert_eq!(client.respond(&proof), Ok(None));
}

fn run_exchange(hash: ScramHash, password: &str) -> Option<Vec<u8>> {
    let rounds = NonZeroU32::new(4096).expect("4096 should be nonzero");
    let credential = ScramCredential::from_password(hash, "right", b"salt".to_vec(), rounds);
    let mut client = ScramClient::new(hash, "a,b=c", &Secret::new(password), false, "mine");
    let first = ClientFirstMessage::parse(&client.client_first_message())
        .expect("the client-first message should parse");
    assert_eq!((first.user.as_str(), first.is_token), ("a,b=c", false));
    let challenge = ScramChallenge::new(hash, credential, first, "theirs");
    let last = client
        .respond(challenge.server_first_message())
        .expect("the server-first message should be valid")
        .expect("the client should respond");
    challenge.verify_client_final(&last)
}

#[test]
fn scram_exchange_succeeds_only_with_the_correct_password() {
    for hash in [ScramHash::Sha256, ScramHash::Sha512] {
        assert!(run_exchange(hash, "right").is_some());
        assert!(run_exchange(hash, "wrong").is_none());
        assert!(run_exchange(hash, "").is_none());
    }
}

/// A captured client proof must be rejected in any other exchange, and so must a modified client-final message.
/// Covers attack S28 of `docs/internals/attacks.md`.
#[test]
fn scram_proof_cannot_be_replayed_or_modified() {
    let rounds = NonZeroU32::new(4096).expect("4096 should be nonzero");
    let credential =
        ScramCredential::from_password(ScramHash::Sha256, "right", b"salt".to_vec(), rounds);
    let first = || {
        ClientFirstMessage::parse(b"n,,n=alice,r=mine")
            .expect("the client-first message should parse")
    };
    let challenge =
        |nonce: &str| ScramChallenge::new(ScramHash::Sha256, credential.clone(), first(), nonce);
    let mut client = ScramClient::new(
        ScramHash::Sha256,
        "alice",
        &Secret::new("right"),
        false,
        "mine",
    );
    let last = client
        .respond(challenge("one").server_first_message())
        .expect("the server-first message should be valid")
        .expect("the client should respond");
    assert!(challenge("one").verify_client_final(&last).is_some());
    assert!(challenge("two").verify_client_final(&last).is_none());
    let text = String::from_utf8(last).expect("the message should be UTF-8");
    // Tamper with the GS2 header in the client-final message: replace `n,,` (`biws` in base64) with `y,,`, which claims
    // that the client supports channel binding but believes that the server does not.
    let other_binding = text.replace("c=biws", &format!("c={}", STANDARD.encode("y,,")));
    assert!(
        challenge("one")
            .verify_client_final(other_binding.as_bytes())
            .is_none()
    );
}

/// The client rejects an iteration count that is too high, which would waste its CPU time, or too low, which would make
/// its proof cheap to brute-force.
/// Covers attack S28 of `docs/internals/attacks.md`.
#[test]
fn scram_client_rejects_iteration_count_outside_allowed_range() {
    for (rounds, is_fine) in [
        (1, false),
        (4095, false),
        (4096, true),
        (16384, true),
        (16385, false),
        (0, false),
    ] {
        let mut client = ScramClient::new(
            ScramHash::Sha256,
            "alice",
            &Secret::new("right"),
            false,
            "mine",
        );
        let response = client.respond(format!("r=mineone,s=c2FsdA==,i={rounds}").as_bytes());
        assert_eq!(response.is_ok(), is_fine, "{rounds}: {response:?}");
    }
    let mut client = ScramClient::new(
        ScramHash::Sha256,
        "alice",
        &Secret::new("right"),
        false,
        "mine",
    );
    assert!(
        client.respond(b"r=mine,s=c2FsdA==,i=4096").is_err(),
        "the server must extend the nonce"
    );
}

#[test]
fn client_rejects_server_with_wrong_signature() {
    let mut client = ScramClient::new(
        ScramHash::Sha256,
        "alice",
        &Secret::new("right"),
        false,
        "mine",
    );
    assert!(matches!(
        client.respond(b"r=mineone,s=c2FsdA==,i=4096"),
        Ok(Some(_))
    ));
    assert!(client.respond(b"v=AAAA").is_err());
}

/// An unknown user always gets the same fake salt, so an attacker cannot find out which users exist by comparing salts.
/// Covers attack S29 of `docs/internals/attacks.md`.
#[test]
fn unknown_user_always_gets_the_same_fake_salt() {
    let unknown_user =
        |user: &str| ScramCredential::for_unknown_user(ScramHash::Sha256, user, b"the node's own");
    assert_eq!(unknown_user("carol"), unknown_user("carol"));
    assert_ne!(unknown_user("carol").salt, unknown_user("dave").salt);
    assert_eq!(
        (
            unknown_user("carol").salt.len(),
            unknown_user("carol").iterations
        ),
        (16, 4096)
    );
}

#[test]
fn username_escaping_round_trips() {
    for name in ["alice", "a,b", "a=b", "=2C", "=3D,=", "é"] {
        assert_eq!(
            unescape_username(&escape_username(name)).as_deref(),
            Some(name)
        );
    }
    for invalid in ["a=b", "=", "=2", "a\0b"] {
        assert_eq!(unescape_username(invalid), None, "{invalid:?}");
    }
}

#[test]
fn malformed_client_first_message_is_rejected() {
    let token = ClientFirstMessage::parse(b"n,a=alice,n=id,r=x,tokenauth=true")
        .expect("the client-first message should parse");
    assert!(token.is_token && token.authorization_id == "alice" && token.user == "id");
    for invalid in [
        "",
        "n,,",
        "y,,n=a,r=x",
        "p=tls-unique,,n=a,r=x",
        "n,,m=1,n=a,r=x",
        "n,,n=a",
        "n,,n=,r=x",
        "n,,n=a,r=",
    ] {
        assert_eq!(
            ClientFirstMessage::parse(invalid.as_bytes()),
            None,
            "{invalid}"
        );
    }
}

/// Such messages overflow the stack of a parser that recurses for each character or extension.
#[test]
fn scram_client_message_with_long_fields_is_parsed() {
    let escaped = "a=2C".repeat(20_000);
    let extensions = ",trace=1".repeat(20_000);
    let text = format!("n,a={escaped},n={escaped},r=mine{extensions},tokenauth=true");

    let first = ClientFirstMessage::parse(text.as_bytes()).expect("the message should parse");
    assert_eq!(first.user, "a,".repeat(20_000));
    assert_eq!(first.authorization_id, first.user);
    assert!(first.is_token);
}
