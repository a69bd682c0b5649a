//! Follows `migrate-mirror.md`: three applications move from a secured Kafka 3.9, one at a time and under load.
//!
//! ```text
//! shop --transactions--> orders --> billing --exactly once--> payments --> ledger
//! ```
//!
//! Each application has its own user with the least permissions, and both writers keep registering schemas.

mod site;

use super::applications::PARTITIONS;
use super::cluster::retry;
use super::python_client::PythonClient;
use crate::scenarios::cli_commands::ensure_contains;
use crate::scenarios::guide::mirroring::MigrationCommands;
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use site::Site;
use std::collections::BTreeMap;

/// The ACLs at the source. The mirror's are those of `mirroring.md`.
const ACLS: [&str; 11] = [
    "allow shop produce --topic orders --transactional-id shop",
    "allow billing consume --topic orders --group billing",
    "allow billing produce --topic payments --transactional-id billing",
    "allow ledger consume --topic pay* --group ledger",
    "allow auditor consume --topic * --group audit-*",
    "deny auditor read --topic _schemas",
    "allow mirror read,describe-configs --topic *",
    "allow mirror describe,describe-configs --group *",
    "allow mirror describe,describe-configs --whole-cluster",
    "allow mirror describe --transactional-id *",
    "allow visitor describe --topic *",
];
const TOPICS: [&str; 3] = ["_schemas", "orders", "payments"];
/// Every user, and the topics that the user may read.
const READERS: [(&str, &[&str]); 6] = [
    ("auditor", &["orders", "payments"]),
    ("billing", &["orders"]),
    ("ledger", &["payments"]),
    ("mirror", &TOPICS),
    ("shop", &[]),
    ("visitor", &[]),
];
/// The number of new records that count as progress. Each writer registers several schemas for them.
const PROGRESS_RECORDS: usize = 100;

/// One application of the pipeline, across its runs on both clusters.
struct Application {
    /// The name of the application's user, group and transactional ID.
    name: &'static str,
    /// The role and the further arguments in `peers/python_mirror.py`.
    role: &'static [&'static str],
    running: Option<PythonClient>,
    /// The IDs of the records that its finished runs have committed or received.
    record_ids: Vec<String>,
}

struct Migration<'a> {
    source: Site<'a>,
    destination: Site<'a>,
    commands: MigrationCommands,
}

/// No record is lost, repeated or decoded with another schema, and nobody gains or loses the right to read a topic.
pub(crate) fn one_application_at_a_time(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    site::create_secrets(context)?;
    let source = Site::kafka(context)?;
    prepare_source(&source)?;

    let mut shop = Application::start(&source, "shop", &["shop"])?;
    let mut billing = Application::start(&source, "billing", &["billing"])?;
    let mut ledger = Application::start(&source, "ledger", &["sink", "payments"])?;
    await_progress([&shop, &billing, &ledger])?;
    check_readers(&source, "before the migration")?;

    let migration = Migration {
        source,
        destination: Site::thalweg(context)?,
        commands: MigrationCommands::read()?,
    };
    migration.copy_data()?;
    migration.check_readers("after the first copy")?;

    migration.move_consumer(&mut ledger)?;
    await_progress([&shop, &billing, &ledger])?;
    migration.check_readers("after ledger has moved")?;

    // Now the shop registers schemas at the source, and billing at the destination.
    migration.move_writer(&mut billing, "payments")?;
    await_progress([&shop, &billing, &ledger])?;
    migration.check_readers("after billing has moved")?;

    migration.move_writer(&mut shop, "orders")?;
    await_progress([&shop, &billing, &ledger])?;
    migration.check_readers("after the shop has moved")?;

    let destination = migration.finish()?;
    await_progress([&shop, &billing, &ledger])?;
    check_readers(&destination, "after the migration")?;

    shop.stop()?;
    let orders = shop.record_ids;
    billing.check_records(&orders)?;
    ledger.check_records(&orders)?;

    // New readers have no cached schemas, and see what is in the topics now.
    for topic in ["orders", "payments"] {
        let group = format!("audit-{topic}");
        let auditor = destination.start_client("auditor", "sink", &[&group, topic])?;

        auditor.await_records(orders.len())?;
        ensure_each_once(&group, &auditor.stop()?, &orders)?;
    }
    Ok(())
}

fn prepare_source(source: &Site<'_>) -> Result<(), TestError> {
    create_users(source)?;
    source.run(&format!("topic create orders payments -p {PARTITIONS}"))?;

    for acl in ACLS {
        source.run(&format!("acl {acl}"))?;
    }
    Ok(())
}

fn create_users(site: &Site<'_>) -> Result<(), TestError> {
    for (user, _) in READERS {
        site.run(&format!(
            "user create {user} --mechanism SCRAM-SHA-512 --password-file password"
        ))?;
    }
    Ok(())
}

impl<'a> Migration<'a> {
    /// Follows "Copy the data".
    fn copy_data(&self) -> Result<(), TestError> {
        create_users(&self.destination)?;

        let create = &self.commands.create;
        let create = create.replace("kafka.example.com:9092", &self.source.secure_address());
        self.destination
            .run(&format!("{create} --source-config source.properties"))?;

        retry(|| {
            let list = self.destination.run(&self.commands.list)?;
            let has_no_problems = list.trim_end().ends_with(" 0");
            ensure(has_no_problems, || {
                format!("the mirror has problems: {list}")
            })?;

            self.destination.run(&self.commands.verify).map(drop)
        })
    }

    /// Follows "Move consumers early".
    fn move_consumer(&self, application: &mut Application) -> Result<(), TestError> {
        application.stop()?;
        self.await_same_offsets(application.name)?;
        application.start_at(&self.destination)
    }

    /// Follows the steps of "Move one application at a time" for an application that writes to `topic`.
    fn move_writer(&self, application: &mut Application, topic: &str) -> Result<(), TestError> {
        let name = application.name;
        let run = |command: &str| self.destination.run(&command.replace("payments", topic));

        run(&self.commands.verify_topics)?;
        run(&self.commands.fence_topics)?;

        application.stop()?;
        self.source.run(&format!(
            "acl remove {name} produce --topic {topic} --transactional-id {name}"
        ))?;

        let report = run(&self.commands.promote_topics)?;
        ensure_contains(&report, &["1 writable topic, nothing missing"])?;

        let has_group = self.source.run("group list")?.contains(name);
        if has_group {
            self.await_same_offsets(name)?;
        }
        application.start_at(&self.destination)
    }

    /// Ends the mirror after the last application, and shuts the source down. Returns the destination.
    fn finish(self) -> Result<Site<'a>, TestError> {
        self.destination.run(&self.commands.verify)?;

        let report = self.destination.run(&self.commands.promote)?;
        ensure_contains(&report, &["nothing missing"])?;

        self.destination.run("mirror delete legacy")?;
        Ok(self.destination)
    }

    fn await_same_offsets(&self, group: &str) -> Result<(), TestError> {
        retry(|| {
            let expected = self.source.committed_offsets(group)?;
            let found = self.destination.committed_offsets(group)?;

            ensure(found == expected, || {
                format!("group {group} is at {found:?}, but at {expected:?} at the source")
            })
        })
    }

    fn check_readers(&self, moment: &str) -> Result<(), TestError> {
        check_readers(&self.source, &format!("at the source {moment}"))?;
        check_readers(&self.destination, &format!("at the destination {moment}"))
    }
}

/// Lets every user try to read every topic, and compares the results with [`READERS`].
fn check_readers(site: &Site<'_>, moment: &str) -> Result<(), TestError> {
    let arguments = [&["probe"], &TOPICS[..]].concat();

    for (user, expected) in READERS {
        let readable = site.start_client(user, "probe", &arguments)?.finish()?;

        ensure(readable == expected, || {
            format!("{user} can read {readable:?} {moment}, expected {expected:?}")
        })?;
    }
    Ok(())
}

/// Waits until each application has handled new records.
fn await_progress(applications: [&Application; 3]) -> Result<(), TestError> {
    for application in applications {
        let client = application.client();
        client.await_records(client.records().len() + PROGRESS_RECORDS)?;
    }
    Ok(())
}

impl Application {
    fn start(
        site: &Site<'_>,
        name: &'static str,
        role: &'static [&'static str],
    ) -> Result<Application, TestError> {
        let mut application = Application {
            name,
            role,
            running: None,
            record_ids: Vec::new(),
        };

        application.start_at(site)?;
        Ok(application)
    }

    fn start_at(&mut self, site: &Site<'_>) -> Result<(), TestError> {
        assert!(self.running.is_none(), "{} is running", self.name);

        let arguments = [&[self.name], &self.role[1..]].concat();
        self.running = Some(site.start_client(self.name, self.role[0], &arguments)?);
        Ok(())
    }

    fn client(&self) -> &PythonClient {
        let running = self.running.as_ref();

        running.expect("the application should be running")
    }

    fn stop(&mut self) -> Result<(), TestError> {
        let running = self.running.take();
        let client = running.expect("the application should be running");

        self.record_ids.extend(client.stop()?);
        Ok(())
    }

    /// Lets the application finish its backlog, and checks that all its runs together have handled each order once.
    fn check_records(mut self, orders: &[String]) -> Result<(), TestError> {
        let remaining = orders.len().saturating_sub(self.record_ids.len());
        self.client().await_records(remaining)?;
        self.stop()?;

        ensure_each_once(self.name, &self.record_ids, orders)
    }
}

fn ensure_each_once(reader: &str, found: &[String], orders: &[String]) -> Result<(), TestError> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for id in found {
        *counts.entry(id).or_default() += 1;
    }

    for id in orders {
        let count = counts.remove(id.as_str()).unwrap_or(0);
        ensure(count == 1, || {
            format!("{reader} has order {id} {count} times")
        })?;
    }

    ensure(counts.is_empty(), || {
        format!("{reader} has orders that were never committed: {counts:?}")
    })
}
