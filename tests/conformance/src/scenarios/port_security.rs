//! Tries each security rule at each port of a cluster from `thalweg security init`, supervised and standalone.
//!
//! [`table`] has a row for each port, and [`Rule`] lists the columns. Each deployment of a port has its own user and
//! its own thread, in which the rules run in order.

mod client;
mod cluster;
mod table;

use client::{Login, Transport};
use cluster::{Cluster, NEW_PASSWORD, OPERATOR, PASSWORD, Topic};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now, run_unchecked};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use table::{Port, Request, Row, Standalone};

/// The pauses between attempts, which may start a process and must outlast caches. No check depends on their length.
const MIN_RETRY_PAUSE: Duration = Duration::from_millis(100);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);
const THROTTLED_REQUESTS: &str = "thalweg_throttled_requests_total";

/// The rules, in the order in which they are tried.
#[derive(Clone, Copy, Debug)]
enum Rule {
    /// A user with permission is served. Without this, a port that rejects everything would pass.
    Allow,
    /// A client with the right password is rejected if it does not use TLS.
    TlsRequired,
    /// A client without credentials is rejected.
    NoLogin,
    /// A wrong password is rejected, and recorded with the client's address.
    FailedLogin,
    /// The right password is rejected if its user may log in only with a certificate.
    CertificateOnlyUser,
    /// A server that acts as one Kafka user rejects the right password of another.
    OtherUser,
    /// An ACL for another address than the client's grants nothing.
    Deny,
    /// That denial is recorded with the user and the client's address.
    Audit,
    /// A request in progress ends when its permission is revoked.
    Revocation,
    /// A request in progress ends when its password is changed, and so does a cached login.
    PasswordChange,
    /// The user's quota throttles the work that is done for the user.
    Quota,
}

const RULES: [Rule; 10] = [
    Rule::Allow,
    Rule::TlsRequired,
    Rule::NoLogin,
    Rule::FailedLogin,
    Rule::CertificateOnlyUser,
    Rule::Deny,
    Rule::Audit,
    Rule::Revocation,
    Rule::PasswordChange,
    Rule::Quota,
];

/// The rules that apply to a server that admits only its own Kafka user.
const RULES_WITH_OWN_USER: [Rule; 5] = [
    Rule::Allow,
    Rule::TlsRequired,
    Rule::NoLogin,
    Rule::FailedLogin,
    Rule::OtherUser,
];

/// One deployment of a port.
struct Target<'a> {
    cluster: &'a Cluster,
    row: Row,
    port_number: u16,
    user: String,
    /// `None` for a port of the node.
    standalone: Option<ChildProcess>,
    rules: &'static [Rule],
}

pub(super) fn rules_apply_at_every_port(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let cluster = Cluster::start(context)?;

    let mut targets = Vec::new();
    for port in Port::all() {
        targets.push(Target::supervised(&cluster, port));
        targets.extend(Target::standalone(&cluster, port, context.reserve_port())?);
    }

    let quota_lock = Mutex::new(());
    let failures: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = targets
            .iter()
            .map(|target| scope.spawn(|| target.failures(&quota_lock)))
            .collect();

        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("a check should not panic"))
            .collect()
    });

    drop(targets);
    ensure(failures.is_empty(), || failures.join("\n"))?;
    cluster.stop()
}

impl<'a> Target<'a> {
    fn supervised(cluster: &'a Cluster, port: Port) -> Target<'a> {
        Target {
            cluster,
            row: port.row(),
            port_number: cluster.port_number(port),
            user: format!("{}-supervised", port.name()),
            standalone: None,
            rules: &RULES,
        }
    }

    fn standalone(
        cluster: &'a Cluster,
        port: Port,
        port_number: u16,
    ) -> Result<Option<Target<'a>>, TestError> {
        let row = port.row();
        let user = format!("{}-standalone", port.name());
        let command = |arguments| cluster.standalone_command(arguments, port_number, &user);

        let (mut command, rules) = match row.standalone {
            Standalone::Impossible => return Ok(None),
            Standalone::WithUsers(arguments) => (command(arguments), &RULES[..]),
            Standalone::WithOwnUser(arguments) => (command(arguments), &RULES_WITH_OWN_USER[..]),
        };

        let process = ChildProcess::start(&mut command, &cluster.path(&format!("{user}.log")))?;
        await_words(&process, &["ready "])?;

        Ok(Some(Target {
            cluster,
            row,
            port_number,
            user,
            standalone: Some(process),
            rules,
        }))
    }

    /// Tries every rule, and describes those that are broken.
    fn failures(&self, quota_lock: &Mutex<()>) -> Vec<String> {
        if let Err(error) = self.create_user() {
            return vec![format!("{}: {}", self.user, String::from(error))];
        }

        let describe = |rule, error| format!("{}, {rule:?}: {}", self.user, String::from(error));
        self.rules
            .iter()
            .filter_map(|rule| Some(describe(rule, self.check(*rule, quota_lock).err()?)))
            .collect()
    }

    fn create_user(&self) -> Result<(), TestError> {
        let user = &self.user;
        self.cluster
            .administer(&format!("user create {user} --password-file {PASSWORD}"))?;

        let own_host = self.address_at_brokers();
        let other_host = self.other_address();
        self.cluster.administer(&format!(
            "acl allow {user} read write --topic open* --host {own_host}"
        ))?;

        // For a node's HTTP port, this ACL would apply if the brokers took the node for the client.
        self.cluster.administer(&format!(
            "acl allow {user} read write --topic {} --host {other_host}",
            Topic::Denied
        ))
    }

    fn check(&self, rule: Rule, quota_lock: &Mutex<()>) -> Result<(), TestError> {
        let protocol = self.row.protocol;

        match rule {
            Rule::Allow => self.await_read(self.login(PASSWORD), Topic::Open, self.row.allowed),
            Rule::TlsRequired => {
                let mut command = self.command(
                    Transport::Plaintext,
                    self.login(PASSWORD),
                    self.row.read,
                    Topic::Open,
                )?;
                expect_output(&mut command, protocol.tls_required())
            }
            Rule::NoLogin => self.expect_read(Login::None, Topic::Open, protocol.login_required()),
            Rule::FailedLogin => self.check_failed_login(),
            Rule::CertificateOnlyUser => {
                let login = self.cluster.certificate_only_login();
                self.expect_read(login, Topic::Open, protocol.login_failed())
            }
            Rule::OtherUser => {
                let login = Login::Password {
                    user: &self.user,
                    password: PASSWORD,
                };
                self.expect_read(login, Topic::Open, protocol.login_failed())
            }
            Rule::Deny => self.expect_read(self.login(PASSWORD), Topic::Denied, self.row.denied),
            Rule::Audit => self.check_audit(),
            Rule::Revocation => self.check_revocation(),
            Rule::PasswordChange => self.check_password_change(),
            Rule::Quota => {
                // The node counts the throttled requests of all users together, so only one may have a quota.
                let _only_quota = quota_lock.lock().unwrap_or_else(PoisonError::into_inner);
                self.check_quota()
            }
        }
    }

    fn check_failed_login(&self) -> Result<(), TestError> {
        let protocol = self.row.protocol;
        self.expect_read(self.login("wrong"), Topic::Open, protocol.login_failed())?;

        let address = protocol.client_address();
        let Port::Service(port) = self.row.port else {
            // As in Kafka, a broker only logs the failure, and without the claimed name.
            let remote = format!("remote={address}");
            return await_words(self.server(), &["authentication failed", &remote]);
        };
        await_words(
            self.server(),
            &["authentication failed", self.admitted_user(), address],
        )?;

        // A standalone service has no metrics and no audit log.
        if self.standalone.is_some() {
            return Ok(());
        }

        let label = format!("port=\"{}\"", port.name());
        let count = self
            .cluster
            .metric(&["thalweg_service_failed_logins_total", &label])?;
        ensure(count == 1.0, || {
            format!("{count} failed logins were counted")
        })?;

        let resource = format!("USER:{}", self.user);
        self.cluster
            .await_audit_line(&["LOGIN", port.name(), &resource, address])
    }

    fn check_audit(&self) -> Result<(), TestError> {
        let principal = format!("User:{}", self.user);
        let topic = format!("TOPIC:{}", Topic::Denied);

        if let Some(process) = &self.standalone
            && self.row.authorizes_by_itself
        {
            let address = self.row.protocol.client_address();
            return await_words(process, &["access denied", &principal, &topic, address]);
        }

        let host = format!("\"host\":\"{}\"", self.address_at_brokers());
        self.cluster
            .await_audit_line(&[&principal, &topic, &host, "\"allowed\":false"])
    }

    fn check_revocation(&self) -> Result<(), TestError> {
        let follower = self.start_following(Topic::Revoked)?;

        self.cluster.administer(&format!(
            "acl deny {} read write --topic {}",
            self.user,
            Topic::Revoked
        ))?;

        if let Some(follower) = follower {
            await_words(&follower, &[self.row.revoked])?;
            follower.await_exit(CLIENT_DEADLINE)?;
        }
        self.await_read(self.login(PASSWORD), Topic::Revoked, self.row.denied)
    }

    fn check_password_change(&self) -> Result<(), TestError> {
        let follower = self.start_following(Topic::Idle)?;

        self.cluster.administer(&format!(
            "user set-password {} --password-file {NEW_PASSWORD}",
            self.user
        ))?;

        // A broker's connection has a grace period, which `cluster::revoked_logins` of the server's tests covers.
        if let Some(follower) = follower
            && self.row.port != Port::Kafka
        {
            await_words(self.server(), &["login revoked", &self.user])?;
            follower.await_exit(CLIENT_DEADLINE)?;
        }

        let rejected = self.row.protocol.login_failed();
        self.await_read(self.login(PASSWORD), Topic::Open, rejected)
    }

    fn check_quota(&self) -> Result<(), TestError> {
        let (name, value) = self.row.quota;
        let set_quota = format!("quota set --user {}", self.user);

        let throttled_before = self.cluster.metric(&[THROTTLED_REQUESTS])?;
        self.cluster
            .administer(&format!("{set_quota} {name}={value}"))?;

        let start_reader = || self.start(self.login(NEW_PASSWORD), self.row.read, Topic::Open);
        let mut reader = start_reader()?;
        let throttled = retry(|| {
            if self.cluster.metric(&[THROTTLED_REQUESTS])? > throttled_before {
                return Ok(());
            }

            // The broker may not have applied the quota when the reader ran.
            if reader.has_exited() {
                reader = start_reader()?;
            }
            fail("no request was throttled")
        });

        self.cluster
            .administer(&format!("{set_quota} --unset {name}"))?;
        throttled
    }

    /// Starts a request that never ends by itself, and waits until it has fetched from `topic` as the user. For a port
    /// without such requests, makes a short one, so that its login and permissions are cached.
    fn start_following(&self, topic: Topic) -> Result<Option<ChildProcess>, TestError> {
        let login = self.login(PASSWORD);
        let Some(request) = self.row.follow else {
            self.expect_read(login, topic, self.row.allowed)?;
            return Ok(None);
        };

        let follower = self.start(login, request, topic)?;

        let principal = format!("\"principal\":\"User:{}\"", self.user);
        let resource = format!("TOPIC:{topic}");
        self.cluster
            .await_audit_line(&[&principal, &resource, "\"Fetch\"", "\"allowed\":true"])
            .map_err(|error| error.context(follower.output_text()))?;

        Ok(Some(follower))
    }

    fn expect_read(&self, login: Login<'_>, topic: Topic, expected: &str) -> Result<(), TestError> {
        let mut command = self.command(Transport::Tls, login, self.row.read, topic)?;
        expect_output(&mut command, expected)
    }

    /// Repeats the port's read until its output contains `expected`.
    fn await_read(&self, login: Login<'_>, topic: Topic, expected: &str) -> Result<(), TestError> {
        let mut command = self.command(Transport::Tls, login, self.row.read, topic)?;
        retry(|| expect_output(&mut command, expected))
    }

    fn start(
        &self,
        login: Login<'_>,
        request: Request,
        topic: Topic,
    ) -> Result<ChildProcess, TestError> {
        let mut command = self.command(Transport::Tls, login, request, topic)?;
        let log = self.cluster.path(&format!("{}-{topic}.log", self.user));

        ChildProcess::start(&mut command, &log)
    }

    fn login<'p>(&'p self, password: &'p str) -> Login<'p> {
        Login::Password {
            user: self.admitted_user(),
            password,
        }
    }

    fn admitted_user(&self) -> &str {
        match (&self.standalone, &self.row.standalone) {
            (Some(_), Standalone::WithOwnUser(_)) => OPERATOR,
            _ => &self.user,
        }
    }

    /// Returns the process whose output is the port's log.
    fn server(&self) -> &ChildProcess {
        self.standalone.as_ref().unwrap_or(&self.cluster.node)
    }

    /// Returns the address to which the brokers apply ACLs. A standalone service cannot forward its client's address.
    fn address_at_brokers(&self) -> &'static str {
        match self.standalone {
            Some(_) => client::SERVER_ADDRESS,
            None => self.row.protocol.client_address(),
        }
    }

    fn other_address(&self) -> &'static str {
        match self.address_at_brokers() {
            client::SERVER_ADDRESS => client::HTTP_CLIENT_ADDRESS,
            _ => client::SERVER_ADDRESS,
        }
    }
}

/// Repeats `attempt` until it succeeds, and returns its last error at the deadline.
fn retry(mut attempt: impl FnMut() -> Result<(), TestError>) -> Result<(), TestError> {
    let deadline = now() + CLIENT_DEADLINE;
    let mut pause = MIN_RETRY_PAUSE;

    loop {
        let result = attempt();
        if result.is_ok() || now() >= deadline {
            return result;
        }

        std::thread::park_timeout(pause);
        pause = MAX_RETRY_PAUSE.min(2 * pause);
    }
}

fn expect_output(command: &mut Command, expected: &str) -> Result<(), TestError> {
    let output = run_unchecked(command, CLIENT_DEADLINE)?;
    let text = output.stdout_text() + &output.stderr;

    ensure(text.contains(expected), || {
        format!("expected {expected:?}, got {text:?}")
    })
}

/// Waits until `process` has written a line that contains all `words`.
fn await_words(process: &ChildProcess, words: &[&str]) -> Result<(), TestError> {
    let has_words = |line: &str| words.iter().all(|word| line.contains(word)).then_some(());

    process
        .await_line(CLIENT_DEADLINE, has_words)
        .context(format!("waiting for {words:?}"))
}
