//! The expected state of consumer groups. Tracks the committed offset of each partition, and which member owns each
//! partition in each generation.

use std::collections::BTreeMap;

/// An offset commit for one partition of a group.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    offset: i64,
    /// The commit metadata, unique to this commit.
    tag: String,
    sent_step: u64,
    acked_step: Option<u64>,
    is_rejected: bool,
}

type CommitKey = (String, String, i32);

/// The expected state of all consumer groups.
#[derive(Debug, Default)]
pub(crate) struct ConsumerGroupsModel {
    commits: BTreeMap<CommitKey, Vec<Commit>>,
    /// For each topic and partition, the highest offset that any group has successfully committed.
    max_committed: BTreeMap<String, BTreeMap<i32, i64>>,
    owners: BTreeMap<(String, i32, i32), String>,
    next_tag: u64,
}

/// A handle to an in-flight commit.
#[derive(Clone, Debug)]
pub(crate) struct CommitHandle {
    register: CommitKey,
    index: usize,
}

impl ConsumerGroupsModel {
    /// Records a commit that is about to be sent. Returns its handle and the commit metadata that identifies it.
    pub(crate) fn on_commit_sent(
        &mut self,
        group: &str,
        topic: &str,
        partition: i32,
        offset: i64,
        step: u64,
    ) -> (CommitHandle, String) {
        self.next_tag += 1;
        let tag = format!("c{}", self.next_tag);
        let register = (group.to_owned(), topic.to_owned(), partition);
        let commits = self.commits.entry(register.clone()).or_default();
        commits.push(Commit {
            offset,
            tag: tag.clone(),
            sent_step: step,
            acked_step: None,
            is_rejected: false,
        });
        (
            CommitHandle {
                register,
                index: commits.len() - 1,
            },
            tag,
        )
    }

    pub(crate) fn on_commit_acked(&mut self, handle: &CommitHandle, step: u64) {
        if let Some(commit) = self
            .commits
            .get_mut(&handle.register)
            .and_then(|commits| commits.get_mut(handle.index))
        {
            commit.acked_step = Some(step);
            let (_, topic, partition) = &handle.register;
            let highest = self
                .max_committed
                .entry(topic.clone())
                .or_default()
                .entry(*partition)
                .or_default();
            *highest = commit.offset.max(*highest);
        }
    }

    /// Checks that no committed offset exceeds the log end offset of the partition's latest leader (invariant I14 in
    /// docs/internals/invariants.md). This must hold because clients commit only offsets that they have observed.
    pub(crate) fn check_against_log_end(
        &self,
        topic: &str,
        partition: i32,
        log_end: i64,
    ) -> Result<(), String> {
        match self
            .max_committed
            .get(topic)
            .and_then(|highest| highest.get(&partition))
        {
            Some(highest) if *highest > log_end => Err(format!(
                "I14: offset {highest} of {topic}-{partition} is committed, the log ends at {log_end}"
            )),
            _ => Ok(()),
        }
    }

    /// Marks a commit as definitely not applied.
    pub(crate) fn on_commit_rejected(&mut self, handle: &CommitHandle) {
        if let Some(commit) = self
            .commits
            .get_mut(&handle.register)
            .and_then(|commits| commits.get_mut(handle.index))
        {
            commit.is_rejected = true;
        }
    }

    /// Checks the committed offset returned by an OffsetFetch request that was sent at simulation step `sent_step`. The
    /// offset must come from the last acknowledged commit, or from a commit that may have been applied later.
    pub(crate) fn check_fetched_offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        found: (i64, &str),
        sent_step: u64,
    ) -> Result<(), String> {
        let none = Vec::new();
        let commits = self
            .commits
            .get(&(group.to_owned(), topic.to_owned(), partition))
            .unwrap_or(&none);
        let name = format!("group {group}, {topic}-{partition}");
        let (offset, tag) = found;
        // The newest commit that had definitely completed when this request was sent.
        let settled = commits
            .iter()
            .filter(|commit| commit.acked_step.is_some_and(|at| at < sent_step));
        let floor = settled.map(|commit| commit.sent_step).max();
        if offset == -1 {
            return match floor {
                None => Ok(()),
                Some(_) => Err(format!("{name}: a committed offset was lost")),
            };
        }
        let Some(commit) = commits
            .iter()
            .find(|commit| commit.tag == tag && commit.offset == offset)
        else {
            return Err(format!(
                "{name}: offset {offset} ({tag}) was never committed"
            ));
        };
        if commit.is_rejected {
            return Err(format!(
                "{name}: a rejected commit of offset {offset} ({tag}) is visible"
            ));
        }
        let is_older = commit
            .acked_step
            .is_some_and(|confirmed| floor.is_some_and(|floor| confirmed < floor));
        if is_older {
            return Err(format!(
                "{name}: the committed offset went back to {offset} ({tag})"
            ));
        }
        Ok(())
    }

    /// Returns whether a commit of the group has been acknowledged. Until then, the coordinator may delete the group
    /// whenever it is empty, and the next group of that name starts at generation 1 again.
    pub(crate) fn has_offset(&self, group: &str) -> bool {
        self.commits
            .iter()
            .filter(|((name, ..), _)| name == group)
            .flat_map(|(_, commits)| commits)
            .any(|commit| commit.acked_step.is_some())
    }

    /// Records a partition assignment. Fails if another member owns the partition in the same generation, or if the
    /// group has no offset, without which its generations are not unique.
    pub(crate) fn record_assignment(
        &mut self,
        group: &str,
        generation: i32,
        partition: i32,
        member: &str,
    ) -> Result<(), String> {
        if !self.has_offset(group) {
            return Err(format!(
                "group {group}: {member} has joined before the group had an offset"
            ));
        }

        let owner = self
            .owners
            .entry((group.to_owned(), generation, partition))
            .or_insert_with(|| member.to_owned());
        if owner == member {
            return Ok(());
        }
        Err(format!(
            "group {group}: {owner} and {member} both own partition {partition} in generation {generation}"
        ))
    }
}
