//! Tests of the GSSAPI configuration, principal mapping and security layer negotiation.

use super::{
    KerberosLogin, KerberosNameRules, SecurityContext, TicketCache, check_selected_layer,
    offer_security_layer, select_security_layer,
};
use crate::error::AuthError;

/// A context whose tokens are their messages with a prefix.
#[derive(Debug)]
struct PrefixContext;

impl SecurityContext for PrefixContext {
    fn wrap_message(&mut self, message: &[u8]) -> Result<Vec<u8>, AuthError> {
        Ok([b"signed", message].concat())
    }

    fn unwrap_message(&mut self, token: &[u8]) -> Result<Vec<u8>, AuthError> {
        Ok(token.strip_prefix(b"signed").ok_or("not signed")?.to_vec())
    }
}

#[test]
fn only_authentication_without_a_security_layer_is_negotiated() {
    let offer = offer_security_layer(&mut PrefixContext).unwrap();
    assert_eq!(offer, b"signed\x01\0\0\0");
    let selection = select_security_layer(&mut PrefixContext, &offer).unwrap();
    for valid in [&selection[..], b"signed\x01\x01\0\0alice"] {
        assert_eq!(check_selected_layer(&mut PrefixContext, valid), Ok(()));
    }
    for invalid in [
        &b""[..],
        b"\x01\0\0\0",
        b"signed\x01\0\0",
        b"signed\x04\0\0\0",
        b"signed\x07\0\0\0",
    ] {
        assert!(
            check_selected_layer(&mut PrefixContext, invalid).is_err(),
            "{invalid:?}"
        );
    }
    assert_eq!(
        select_security_layer(&mut PrefixContext, b"signed\x07\x01\0\0"),
        Ok(selection)
    );
    for invalid in [
        &b"\x01\0\0\0"[..],
        b"signed\x06\0\0\0",
        b"signed\x01\0\0\0\0",
    ] {
        assert!(
            select_security_layer(&mut PrefixContext, invalid).is_err(),
            "{invalid:?}"
        );
    }
}

fn map(rules: &str, principal: &str) -> Result<String, AuthError> {
    KerberosNameRules::parse(rules.split(','), Some("EXAMPLE.COM".to_owned()))
        .unwrap()
        .apply(principal)
}

#[test]
fn first_applicable_rule_maps_the_principal() {
    for (rules, principal, user) in [
        ("DEFAULT", "alice@EXAMPLE.COM", "alice"),
        ("DEFAULT", "kafka/b1.example.com@EXAMPLE.COM", "kafka"),
        ("RULE:[1:$1@$0](.*@CORP)s/@.*//,DEFAULT", "Bob@CORP", "Bob"),
        (
            "RULE:[1:$1@$0](.*@CORP)s/@.*//,DEFAULT",
            "alice@EXAMPLE.COM",
            "alice",
        ),
        ("RULE:[1:$1@$0](.*@CORP)s/@.*///L", "Bob@CORP", "bob"),
        ("RULE:[1:$1@$0](.*@CORP)s/@.*//U", "Bob@CORP", "BOB"),
        ("RULE:[1:$1]/L", "Bob@CORP", "bob"),
        ("RULE:[1:$1],RULE:[2:$2-$1]", "app/host@CORP", "host-app"),
        ("RULE:[1:$1]s/a/o/", "banana@CORP", "bonana"),
        ("RULE:[1:$1]s/a/o/g/U", "banana@CORP", "BONONO"),
        (
            r"RULE:[2:$1](App\..*)s/App\.(.*)/$1x/g",
            "App.orders/host@CORP",
            "ordersx",
        ),
    ] {
        assert_eq!(map(rules, principal).as_deref(), Ok(user), "{rules}");
    }
}

#[test]
fn principal_without_a_valid_username_is_rejected() {
    for (rules, principal, reason) in [
        (
            "DEFAULT",
            "alice@CORP",
            "applies to alice@CORP (the default realm is EXAMPLE.COM)",
        ),
        ("RULE:[1:$1](admin)", "administrator@CORP", "no rule"),
        (
            "RULE:[1:$1@$0],DEFAULT",
            "alice@EXAMPLE.COM",
            "contains / or @",
        ),
        ("DEFAULT", "ANONYMOUS@EXAMPLE.COM", "reserved"),
        ("DEFAULT", "*@EXAMPLE.COM", "reserved"),
        ("RULE:[1:$1]s/.*//", "alice@CORP", "reserved"),
        ("DEFAULT", "a/b/c@EXAMPLE.COM", "neither"),
        ("RULE:[2:$2]", r"a\/admin@EXAMPLE.COM", "neither"),
        ("DEFAULT", "admin@EXAMPLE.COM@CORP", "neither"),
        ("DEFAULT", "alice", "neither"),
    ] {
        let error = map(rules, principal).unwrap_err();
        assert!(error.contains(reason), "{principal}: {error}");
    }
    assert!(
        KerberosNameRules::parse(["DEFAULT"].into_iter(), None)
            .unwrap()
            .apply("alice@")
            .is_err()
    );
}

#[test]
fn invalid_rule_is_rejected() {
    for rule in [
        "default",
        "DEFAULT/L",
        "RULE:[x:$1]",
        "RULE:[1:$2]",
        "RULE:[1:$]",
        "RULE:[1:$1](a",
        "RULE:[1:$1]/X",
    ] {
        assert!(
            KerberosNameRules::parse([rule].into_iter(), None).is_err(),
            "{rule}"
        );
    }
    assert!(KerberosNameRules::parse(std::iter::empty(), None).is_err());
}

#[test]
fn login_options_are_applied_or_rejected() {
    let parse = |options: &str| {
        KerberosLogin::parse(
            &format!("x.Krb5LoginModule required {options};"),
            Some("kafka"),
        )
    };
    let login = parse("useKeyTab=true storeKey=TRUE keyTab=\"/k\" principal=\"a@R\" debug=false")
        .unwrap()
        .unwrap();
    assert_eq!(
        (login.keytab.as_deref(), login.principal.as_deref()),
        (Some("/k"), Some("a@R"))
    );
    assert_eq!(
        (login.ticket_cache, login.service_name.as_deref()),
        (None, Some("kafka"))
    );
    let login = parse("useTicketCache=true isInitiator=false")
        .unwrap()
        .unwrap();
    assert_eq!(
        (login.ticket_cache, login.may_initiate),
        (Some(TicketCache::Default), false)
    );
    for (options, reason) in [
        ("", "no credentials"),
        ("useKeyTab=true", "requires the keyTab option"),
        ("useKeyTab=true keyTab=k", "requires the principal option"),
        ("useTicketCache=true keyTab=k", "without useKeyTab=true"),
        ("ticketCache=c", "without useTicketCache=true"),
        ("useTicketCache=yes", "expected true or false"),
        (
            "useTicketCache=true renewTGT=true",
            "renewTGT=true is not supported",
        ),
        ("useTicketCache=true keytab=k", "no option keytab"),
        (
            "useTicketCache=true serviceName=other",
            "sasl.kerberos.service.name is kafka",
        ),
    ] {
        let error = parse(options).unwrap_err();
        assert!(error.contains(reason), "{options}: {error}");
    }
    assert_eq!(
        KerberosLogin::parse("x.ScramLoginModule required;", None),
        Ok(None)
    );
}
