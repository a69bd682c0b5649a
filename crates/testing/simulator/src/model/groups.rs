//! The model of groups: each partition's committed offset as a register, and partition ownership per generation.

use std::collections::BTreeMap;

/// An offset commit for one partition of a group.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    offset: i64,
    /// The commit metadata, unique to this commit.
    tag: String,
    asked: u64,
    confirmed: Option<u64>,
    refused: bool,
}

type CommitKey = (String, String, i32);

/// All groups.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    commits: BTreeMap<CommitKey, Vec<Commit>>,
    /// The highest acknowledged offset commit of any group, by topic and partition.
    highest: BTreeMap<String, BTreeMap<i32, i64>>,
    owners: BTreeMap<(String, i32, i32), String>,
    next_tag: u64,
}

/// A handle to an in-flight commit.
#[derive(Clone, Debug)]
pub(crate) struct Handle {
    register: CommitKey,
    at: usize,
}

impl Groups {
    /// Records a commit that is about to be sent. Returns its handle and the commit metadata that identifies it.
    pub(crate) fn ask(&mut self, group: &str, topic: &str, partition: i32, offset: i64, step: u64) -> (Handle, String) {
        self.next_tag += 1;
        let tag = format!("c{}", self.next_tag);
        let register = (group.to_owned(), topic.to_owned(), partition);
        let commits = self.commits.entry(register.clone()).or_default();
        commits.push(Commit { offset, tag: tag.clone(), asked: step, confirmed: None, refused: false });
        (Handle { register, at: commits.len() - 1 }, tag)
    }

    pub(crate) fn confirm(&mut self, handle: &Handle, step: u64) {
        if let Some(commit) = self.commits.get_mut(&handle.register).and_then(|commits| commits.get_mut(handle.at)) {
            commit.confirmed = Some(step);
            let (_, topic, partition) = &handle.register;
            let highest = self.highest.entry(topic.clone()).or_default().entry(*partition).or_default();
            *highest = commit.offset.max(*highest);
        }
    }

    /// Checks that no committed offset exceeds the log end offset of the partition's latest leader (I14). Clients only
    /// commit offsets that they have observed.
    pub(crate) fn look_at_leader(&self, topic: &str, partition: i32, log_end: i64) -> Result<(), String> {
        match self.highest.get(topic).and_then(|highest| highest.get(&partition)) {
            Some(highest) if *highest > log_end => {
                Err(format!("I14: offset {highest} of {topic}-{partition} is committed, the log ends at {log_end}"))
            }
            _ => Ok(()),
        }
    }

    /// Marks a commit as definitely not applied.
    pub(crate) fn refuse(&mut self, handle: &Handle) {
        if let Some(commit) = self.commits.get_mut(&handle.register).and_then(|commits| commits.get_mut(handle.at)) {
            commit.refused = true;
        }
    }

    /// Checks a committed offset returned for a request sent at step `asked`. It must come from the last acknowledged
    /// commit, or from one that may have been applied later.
    pub(crate) fn read(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        found: (i64, &str),
        asked: u64,
    ) -> Result<(), String> {
        let none = Vec::new();
        let commits = self.commits.get(&(group.to_owned(), topic.to_owned(), partition)).unwrap_or(&none);
        let name = format!("group {group}, {topic}-{partition}");
        let (offset, tag) = found;
        // The newest commit that had definitely completed when this request was sent.
        let settled = commits.iter().filter(|commit| commit.confirmed.is_some_and(|at| at < asked));
        let floor = settled.map(|commit| commit.asked).max();
        if offset == -1 {
            return match floor {
                None => Ok(()),
                Some(_) => Err(format!("{name}: a committed offset is gone")),
            };
        }
        let Some(commit) = commits.iter().find(|commit| commit.tag == tag && commit.offset == offset) else {
            return Err(format!("{name}: offset {offset} ({tag}) was never committed"));
        };
        if commit.refused {
            return Err(format!("{name}: a refused commit of offset {offset} ({tag}) is there"));
        }
        let is_older = commit.confirmed.is_some_and(|confirmed| floor.is_some_and(|floor| confirmed < floor));
        if is_older {
            return Err(format!("{name}: the committed offset went back to {offset} ({tag})"));
        }
        Ok(())
    }

    /// Records a partition assignment. Fails if another member owns the partition in the same generation.
    pub(crate) fn own(&mut self, group: &str, generation: i32, partition: i32, member: &str) -> Result<(), String> {
        let owner = self.owners.entry((group.to_owned(), generation, partition)).or_insert_with(|| member.to_owned());
        if owner == member {
            return Ok(());
        }
        Err(format!("group {group}: {owner} and {member} both own partition {partition} in generation {generation}"))
    }
}
