use super::*;
use metadata::MetadataChanges;
use protocol::custom_tagged_fields::REVOKE_LOGINS_TAG;
use protocol::messages::delegation_token_record::DelegationTokenRecord;
use protocol::messages::remove_delegation_token_record::RemoveDelegationTokenRecord;
use protocol::messages::remove_user_scram_credential_record::RemoveUserScramCredentialRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::metadata_record::MetadataRecord;
use protocol::wire::UnknownTags;

const GRACE_SECONDS: i64 = 600;

/// A node on which `alice` and `node` have the password `old`, and which logs in as `node`.
struct Rig {
    logins: Arc<OpenLogins>,
    image: MetadataImage,
    now_ms: i64,
}

struct Connection {
    login: OpenLogin,
    closer: ConnectionCloser,
}

impl Connection {
    fn is_open(&self) -> bool {
        self.closer.reason().is_none()
    }
}

impl Rig {
    fn new() -> Rig {
        let logins = OpenLogins::new(Duration::from_secs(GRACE_SECONDS.unsigned_abs()));
        logins.configure(ConfiguredPasswords::new(), ["node".to_owned()]);

        let mut rig = Rig {
            logins: Arc::new(logins),
            image: MetadataImage::default(),
            now_ms: 0,
        };
        rig.commit(&[set("alice", 1, "old"), set("node", 1, "old")]);
        rig
    }

    fn now(&self) -> MonotonicTime {
        MonotonicTime(0).plus_millis(self.now_ms)
    }

    /// Publishes `records` as one update.
    fn commit(&mut self, records: &[MetadataRecord<'_>]) {
        let mut changes = MetadataChanges::default();
        for record in records {
            self.image.apply(record, &mut changes);
        }

        self.logins
            .on_metadata_update(self.now(), &self.image, &changes.revoked_users);
    }

    fn advance(&mut self, seconds: i64) {
        self.now_ms += seconds * 1_000;
        self.logins.review(self.now(), Timestamp(self.now_ms));
    }

    fn try_connect(
        &self,
        user: &str,
        credential: Credential,
        is_on_node_listener: bool,
    ) -> Result<Connection, Invalidity> {
        let closer = ConnectionCloser::default();
        let login = Login {
            user: user.to_owned(),
            credential,
            is_on_node_listener,
            closer: closer.clone(),
        };

        let login = self.logins.register(login, Timestamp(self.now_ms))?;
        Ok(Connection { login, closer })
    }

    fn connect(&self, user: &str, credential: Credential) -> Connection {
        self.try_connect(user, credential, true).unwrap()
    }
}

fn scram(password: &str) -> Credential {
    Credential::Scram(ScramHash::Sha256, password.into())
}

fn credential_record(user: &str, mechanism: i8, key: &str) -> UserScramCredentialRecord<'static> {
    UserScramCredentialRecord {
        name: user.to_owned().into(),
        mechanism,
        stored_key: key.as_bytes().to_vec().into(),
        ..UserScramCredentialRecord::default()
    }
}

fn set(user: &str, mechanism: i8, password: &str) -> MetadataRecord<'static> {
    credential_record(user, mechanism, password).into()
}

fn delete(user: &str, mechanism: i8) -> MetadataRecord<'static> {
    RemoveUserScramCredentialRecord {
        name: user.to_owned().into(),
        mechanism,
        ..RemoveUserScramCredentialRecord::default()
    }
    .into()
}

fn token(id: &'static str, expiry_seconds: i64) -> MetadataRecord<'static> {
    DelegationTokenRecord {
        token_id: id.into(),
        expiration_timestamp: expiry_seconds * 1_000,
        max_timestamp: i64::MAX,
        ..DelegationTokenRecord::default()
    }
    .into()
}

#[test]
fn revocation_closes_at_once_what_depends_on_the_user() {
    let revocation = UserScramCredentialRecord {
        unknown_tags: UnknownTags::single(REVOKE_LOGINS_TAG, Vec::new()),
        ..credential_record("alice", 1, "new")
    };

    for records in [
        vec![delete("alice", 1)],
        vec![delete("alice", 1), set("alice", 1, "new")],
        vec![revocation.into()],
    ] {
        let mut rig = Rig::new();
        rig.commit(&[token("t", 100), set("bob", 1, "old")]);
        let connections = [
            rig.connect("alice", scram("old")),
            rig.connect("alice", Credential::DelegationToken("t".into())),
            rig.connect("alice", Credential::Impersonation),
            rig.connect("alice", Credential::Bearer(Timestamp(100_000))),
            rig.connect("bob", scram("old")),
        ];

        rig.commit(&records);

        let open = connections.each_ref().map(Connection::is_open);
        assert_eq!(open, [false, false, false, true, true], "{records:?}");
    }
}

#[test]
fn snapshot_cannot_hide_that_a_user_was_deleted_and_created_again() {
    let mut rig = Rig::new();
    let before = rig.image.clone();
    rig.commit(&[set("alice", 1, "new")]);

    let changes = MetadataChanges::between(&before, &rig.image);

    assert_eq!(Vec::from_iter(changes.revoked_users), ["alice"]);
}

#[test]
fn old_password_lasts_for_the_grace_period_however_often_it_changes() {
    for records in [
        vec![set("alice", 1, "new")],
        vec![set("alice", 2, "new"), delete("alice", 1)],
    ] {
        let mut rig = Rig::new();
        let old = rig.connect("alice", scram("old"));

        rig.commit(&records);
        rig.advance(1);
        let paused_login = rig.try_connect("alice", scram("old"), false);
        assert_eq!(paused_login.err(), Some(Invalidity::PasswordChanged));

        rig.commit(&[set("alice", 1, "newest")]);
        let newest = rig.connect("alice", scram("newest"));
        rig.advance(GRACE_SECONDS - 1);
        assert!(old.is_open());

        rig.advance(1);
        assert!(!old.is_open() && newest.is_open());
    }
}

#[test]
fn nodes_stay_connected_but_only_on_their_own_listeners() {
    let mut rig = Rig::new();
    rig.commit(&[set("peer", 1, "old")]);
    let mut peer_fetcher = rig.connect("peer", scram("old"));
    peer_fetcher.login.mark_as_node();
    let connections = [
        peer_fetcher,
        rig.connect("peer", scram("old")),
        rig.connect("node", scram("old")),
        rig.try_connect("node", scram("old"), false).unwrap(),
    ];

    rig.commit(&[delete("node", 1), set("peer", 1, "new")]);
    rig.advance(1);
    rig.advance(GRACE_SECONDS);

    let open = connections.each_ref().map(Connection::is_open);
    assert_eq!(open, [true, true, true, false]);
}

#[test]
fn user_who_deletes_itself_gets_the_response_but_cannot_prolong_that() {
    let mut rig = Rig::new();
    let alice = rig.connect("alice", scram("old"));

    alice.login.on_credentials_change(rig.now());
    rig.commit(&[delete("alice", 1)]);
    rig.advance(4);
    assert!(alice.is_open());

    alice.login.on_credentials_change(rig.now());
    rig.advance(1);
    assert!(!alice.is_open());
}

#[test]
fn connection_ends_with_its_token() {
    let mut rig = Rig::new();
    let ids = ["removed", "shortened", "renewed"];
    rig.commit(&ids.map(|id| token(id, 100)));
    let delegated = ids.map(|id| rig.connect("carol", Credential::DelegationToken(id.into())));
    let bearer = rig.connect("carol", Credential::Bearer(Timestamp(45_000)));

    let removal = RemoveDelegationTokenRecord {
        token_id: "removed".into(),
        ..RemoveDelegationTokenRecord::default()
    };
    rig.commit(&[
        removal.into(),
        token("shortened", 50),
        token("renewed", 200),
    ]);
    rig.advance(49);
    assert_eq!(
        delegated.each_ref().map(Connection::is_open),
        [false, true, true]
    );
    assert!(bearer.is_open());

    rig.advance(100);
    assert_eq!(
        delegated.each_ref().map(Connection::is_open),
        [false, false, true]
    );
    assert!(!bearer.is_open());
}

#[test]
fn plain_user_ends_with_the_config_and_not_with_a_scram_user_of_the_same_name() {
    let mut rig = Rig::new();
    let configure = |rig: &Rig, users: &[&str]| {
        let users = users
            .iter()
            .map(|user| ((*user).to_owned(), Secret::new("plain")));
        let passwords = ConfiguredPasswords::from([("CLIENT".to_owned(), users.collect())]);
        rig.logins.configure(passwords, []);
    };
    configure(&rig, &["alice"]);
    let credential = Credential::Configured {
        listener: "CLIENT".into(),
        password: Secret::new("plain"),
    };
    let alice = rig.connect("alice", credential);

    rig.commit(&[delete("alice", 1)]);
    rig.advance(1);
    assert!(alice.is_open());

    configure(&rig, &[]);
    rig.advance(1);
    assert!(!alice.is_open());
}

#[test]
fn nothing_is_closed_by_missing_or_replayed_metadata() {
    let mut rig = Rig {
        logins: Arc::new(OpenLogins::new(Duration::ZERO)),
        image: MetadataImage::default(),
        now_ms: 0,
    };
    let alice = rig.connect("alice", scram("new"));

    rig.advance(1);
    rig.commit(&[
        set("alice", 1, "old"),
        delete("alice", 1),
        set("alice", 1, "new"),
    ]);
    rig.advance(1);
    assert!(alice.is_open());

    drop(alice);
    assert!(rig.logins.state.lock().entries.is_empty());
}
