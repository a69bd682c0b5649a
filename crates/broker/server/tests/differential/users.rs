//! SaslHandshake and SaslAuthenticate on a listener without authentication, and SCRAM credential management.

use crate::script::RequestScript;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use protocol::messages::describe_user_scram_credentials_request::{
    DescribeUserScramCredentialsRequest, UserName,
};
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;

/// Protocol codes of the SCRAM mechanisms.
const SHA_256: i8 = 1;
const SHA_512: i8 = 2;

fn upsert_credentials_request(
    users: &[(&'static str, i8, i32)],
) -> AlterUserScramCredentialsRequest<'static> {
    let upsertion =
        |(name, mechanism, iterations): &(&'static str, i8, i32)| ScramCredentialUpsertion {
            name: (*name).into(),
            mechanism: *mechanism,
            iterations: *iterations,
            salt: b"salt"[..].into(),
            salted_password: b"salted"[..].into(),
            ..ScramCredentialUpsertion::default()
        };
    AlterUserScramCredentialsRequest {
        upsertions: users.iter().map(upsertion).collect(),
        ..AlterUserScramCredentialsRequest::default()
    }
}

fn delete_credentials_request(
    users: &[(&'static str, i8)],
) -> AlterUserScramCredentialsRequest<'static> {
    let deletion = |(name, mechanism): &(&'static str, i8)| ScramCredentialDeletion {
        name: (*name).into(),
        mechanism: *mechanism,
        ..ScramCredentialDeletion::default()
    };
    AlterUserScramCredentialsRequest {
        deletions: users.iter().map(deletion).collect(),
        ..AlterUserScramCredentialsRequest::default()
    }
}

fn describe_credentials_request(
    users: &[&'static str],
) -> DescribeUserScramCredentialsRequest<'static> {
    let named = |name: &&'static str| UserName {
        name: (*name).into(),
        ..UserName::default()
    };
    DescribeUserScramCredentialsRequest {
        users: Some(users.iter().map(named).collect()),
        ..DescribeUserScramCredentialsRequest::default()
    }
}

/// Sends the SASL and SCRAM requests and records the responses.
pub(crate) fn sasl_and_scram_steps(script: &mut RequestScript) {
    let handshake = |mechanism: &'static str| SaslHandshakeRequest {
        mechanism: mechanism.into(),
    };
    script.step_all_versions("plain", |_| handshake("PLAIN"));
    script.step_all_versions("unknown", |_| handshake("NONE"));
    script.step_all_versions("without-a-login", |_| SaslAuthenticateRequest {
        auth_bytes: b"\0alice\0secret"[..].into(),
        ..SaslAuthenticateRequest::default()
    });

    script.step_all_versions("nobody", |_| upsert_credentials_request(&[]));
    script.step_all_versions("one", |_| {
        upsert_credentials_request(&[("alice", SHA_256, 4096)])
    });
    script.step_all_versions("again", |_| {
        upsert_credentials_request(&[("alice", SHA_256, 8192)])
    });
    script.step_all_versions("two-users", |_| {
        upsert_credentials_request(&[("bob", SHA_256, 4096), ("carol", SHA_512, 16384)])
    });
    script.step_all_versions("one-user-twice", |_| {
        upsert_credentials_request(&[("dave", SHA_256, 4096), ("dave", SHA_512, 4096)])
    });
    script.step_all_versions("too-few-rounds", |_| {
        upsert_credentials_request(&[("dave", SHA_256, 4095)])
    });
    script.step_all_versions("too-many-rounds", |_| {
        upsert_credentials_request(&[("dave", SHA_512, 16385)])
    });
    script.step_all_versions("unknown-mechanism", |_| {
        upsert_credentials_request(&[("dave", 0, 4096)])
    });
    script.step_all_versions("no-name", |_| {
        upsert_credentials_request(&[("", SHA_256, 4096)])
    });

    script.step_all_versions("all", |_| DescribeUserScramCredentialsRequest::default());
    script.step_all_versions("nobody", |_| describe_credentials_request(&[]));
    script.step_all_versions("one", |_| describe_credentials_request(&["alice"]));
    script.step_all_versions("missing", |_| describe_credentials_request(&["dave"]));
    script.step_all_versions("twice", |_| describe_credentials_request(&["bob", "bob"]));

    script.step_all_versions("delete", |_| {
        delete_credentials_request(&[("bob", SHA_256)])
    });
    script.step_all_versions("delete-missing", |_| {
        delete_credentials_request(&[("bob", SHA_256)])
    });
    script.step_all_versions("delete-other-mechanism", |_| {
        delete_credentials_request(&[("carol", SHA_256)])
    });
    script.step_all_versions("delete-two-of-one", |_| {
        delete_credentials_request(&[("alice", SHA_256), ("alice", SHA_512)])
    });
}
