use super::buffer::MAX_DENIALS_PER_WINDOW;
use super::*;
use partition_log::{Disk, FaultyMemDisk, LogDir, WriteAheadLog};
use test_util::{ManualClock, TempDir};
use types::SeededRng;

fn audit_log(dir: &TempDir) -> EnabledAuditLog {
    EnabledAuditLog {
        path: dir.join("audit.log"),
        logs_changes: true,
        logs_reads: true,
        hasher: RandomState::new(),
        clock: Arc::new(ManualClock::default()),
        state: Mutex::default(),
    }
}

fn record(audit: &EnabledAuditLog, user: &str, operation: Operation, name: &str, is_allowed: bool) {
    let decision = AuditEvent {
        principal: principal(user),
        host: IpAddr::from([192, 0, 2, 1]),
        client_id: &"c".repeat(1_000),
        listener: "CLIENTS",
        api: "Metadata",
        operation,
        resource: Resource::topic(name),
        is_allowed,
        decision_reason: &"no ACL",
    };

    let kind = if is_allowed && !is_routine(operation) {
        LineKind::Change
    } else {
        LineKind::Routine
    };
    audit.record(&decision, None, kind);
}

fn principal(name: &str) -> authorizer::Principal<'_> {
    authorizer::Principal {
        principal_type: "User",
        name,
    }
}

fn written_lines(audit: &EnabledAuditLog) -> Vec<Value> {
    audit.flush(true, &[]);

    let text = std::fs::read_to_string(&audit.path).expect("the log should exist");
    let parse = |line| serde_json::from_str(line).expect("a line should be JSON");
    text.lines().map(parse).collect()
}

#[test]
fn denials_beyond_the_budget_of_a_principal_are_only_counted() {
    let dir = TempDir::new("audit-denials");
    let audit = audit_log(&dir);

    for number in 0..MAX_DENIALS_PER_WINDOW + 7 {
        record(
            &audit,
            "noisy",
            Operation::Describe,
            &format!("{number:x<1000}"),
            false,
        );
    }
    record(&audit, "quiet", Operation::Describe, "orders", false);

    let lines = written_lines(&audit);
    let [denials @ .., other, summary] = &lines[..] else {
        panic!("{lines:?}");
    };
    assert_eq!(denials.len() as u64, MAX_DENIALS_PER_WINDOW);
    assert!(denials.iter().all(|line| line.to_string().len() < 1_000));
    assert_eq!(other["principal"], "User:quiet");
    assert_eq!(summary["omitted_denials"], 7);
}

#[test]
fn flood_of_reads_displaces_only_the_reads_and_denials_of_its_principal() {
    let dir = TempDir::new("audit-reads");
    let audit = audit_log(&dir);

    for number in 0..500 {
        record(
            &audit,
            "noisy",
            Operation::Read,
            &format!("{number:x<10000}"),
            true,
        );
    }
    record(&audit, "noisy", Operation::Delete, "own", true);
    record(&audit, "quiet", Operation::Read, "orders", false);

    let lines = written_lines(&audit);
    let [.., change, denial, lost] = &lines[..] else {
        panic!("{lines:?}");
    };
    assert_eq!(change["resource"], "TOPIC:own");
    assert_eq!(denial["principal"], "User:quiet");
    assert!(lost["lost_lines"].as_u64() > Some(0));
}

#[test]
fn flood_of_changes_is_refused_until_it_is_written_and_loses_no_line() {
    let dir = TempDir::new("audit-changes");
    let audit = audit_log(&dir);

    let line = json!({"principal": "User:noisy", "change": "x".repeat(1 << 20)});
    let mut admitted = 0;
    while audit.check_room_for_change(principal("noisy")).is_ok() {
        audit.state.lock().buffer_line(&line, LineKind::Change);
        admitted += 1;
    }

    assert_eq!(audit.check_room_for_change(principal("admin")), Ok(()));
    record(&audit, "admin", Operation::Delete, "orders", true);

    audit.flush(false, &[]);
    let text = std::fs::read_to_string(&audit.path).unwrap();
    assert_eq!(text.lines().count(), admitted + 1);
    assert!(text.lines().next_back().unwrap().contains("TOPIC:orders"));
    assert_eq!(audit.check_room_for_change(principal("noisy")), Ok(()));
}

#[test]
fn lines_stay_buffered_while_the_log_directory_on_the_same_disk_has_no_space() {
    let path = TempDir::new("audit-reserve");
    let clock = Arc::new(ManualClock::default());
    let disk: Arc<dyn Disk> = Arc::new(FaultyMemDisk::new(1));
    let wal = WriteAheadLog::new(Arc::clone(&disk), &path, &mut SeededRng::new(1));
    let dir = LogDir::offline_placeholder(disk, &path, "cluster", 1);
    let log_dirs = [LogDirHandle::new(dir, clock, wal, 800)];

    let audit = audit_log(&path);
    audit
        .state
        .lock()
        .buffer_line(&json!("line"), LineKind::Change);

    log_dirs[0].space_budget.update(100);
    audit.flush(false, &log_dirs);
    assert!(!audit.path.exists());

    log_dirs[0].space_budget.update(200);
    audit.flush(false, &log_dirs);
    assert_eq!(std::fs::read_to_string(&audit.path).unwrap(), "\"line\"\n");
}
