//! Chooses the application ID of a new query whose topics come from another cluster.
//!
//! A mirror that omits the command topic still copies the groups and topics of the source's queries. Their IDs contain
//! offsets in the source's command topic, so a new query neither finds its own by itself, nor can rely on its default
//! ID being unused.

use crate::cutover::{check_topics_are_writable, generation_of};
use crate::error::Error;
use crate::query_resources::{application_prefixes, internal_topics};
use crate::stored_state::StoredState;
use crate::topics::has_committed_records;
use client::{Admin, Client, Isolation};
use sql_planner::{Catalog, PersistentQuery};
use std::collections::BTreeSet;

/// The property that decides whether a new query continues the results that it finds from another cluster.
const RESUME_PROPERTY: &str = "query.resume";

/// The value of [`RESUME_PROPERTY`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum ResumeChoice {
    Undecided,
    Resume,
    StartOver,
}

impl ResumeChoice {
    fn of_session(catalog: &Catalog) -> Result<ResumeChoice, Error> {
        match catalog.setting_value(RESUME_PROPERTY) {
            None => Ok(ResumeChoice::Undecided),
            Some("true") => Ok(ResumeChoice::Resume),
            Some("false") => Ok(ResumeChoice::StartOver),
            Some(value) => Err(Error::other(format!(
                "{RESUME_PROPERTY} is '{value}', but must be 'true' or 'false'"
            ))),
        }
    }
}

/// Chooses the application ID of one new query, with the client of its author.
pub(super) struct ApplicationChooser<'a> {
    pub(super) client: &'a Client,
    pub(super) stored: &'a StoredState,
    pub(super) query: &'a PersistentQuery,
}

impl ApplicationChooser<'_> {
    /// Returns the ID of the application that the query resumes, or else an unused ID that starts with `default`.
    ///
    /// # Errors
    ///
    /// Fails if the query would write results again that come from another cluster, unless the session allows it.
    pub(super) async fn choose(&self, default: String, session: &Catalog) -> Result<String, Error> {
        let choice = ResumeChoice::of_session(session)?;
        let result = &self.query.into.topic;

        let sources = self.query.topics();
        let names: Vec<&str> = sources.iter().chain([result]).map(String::as_str).collect();
        let metadata = self.client.refresh_topics(&names).await?;
        // Generation 0 means that a topic was never mirrored or restored, so there is nothing to resume.
        if names.iter().all(|name| generation_of(&metadata, name) == 0) {
            return Ok(default);
        }
        check_topics_are_writable(self.client, &[result]).await?;

        let listed = self.admin().list_groups(&[], &[]).await?;
        let groups: BTreeSet<String> = listed.into_iter().map(|group| group.id).collect();

        let has_copied_results = match metadata.topics.get(result) {
            Some(topic) if topic.generation() > 0 => {
                has_committed_records(self.client, topic).await?
            }
            _ => false,
        };
        // A view rejects a topic with records. It cannot resume, because its state depends on its stored plan.
        if !has_copied_results || self.query.into.owns_topic || choice == ResumeChoice::StartOver {
            return self.unused_id(&default, &groups).await;
        }

        self.resume_predecessor(&default, &groups, choice).await
    }

    /// Returns the only group among `groups` that has written the copied results, if the session allows resuming it.
    /// An `INSERT INTO` query without such a group gets an unused ID that starts with `default`.
    async fn resume_predecessor(
        &self,
        default: &str,
        groups: &BTreeSet<String>,
        choice: ResumeChoice,
    ) -> Result<String, Error> {
        match self.find_predecessors(groups).await?.as_slice() {
            // The target of an INSERT INTO has other writers, so its records say nothing about this query.
[] if self.query.kind == "INSERTQUERY" => self.unused_id(default, groups).await,
            [] => Err(self.repeated_results("use another KAFKA_TOPIC")),
            [group] if choice == ResumeChoice::Resume => {
                self.check_can_resume(group).await?;
                Ok(group.clone())
            }
            [group] => Err(self.repeated_results(&format!(
                "if group {group} ran this same statement, run SET '{RESUME_PROPERTY}' = 'true' to continue from its \
                 offsets and state"
            ))),
            several => Err(self.repeated_results(&format!(
                "groups {} may have run this statement, and it can be resumed only if all but one are deleted",
                several.join(", ")
            ))),
        }
    }

    fn admin(&self) -> Admin {
        Admin::new(self.client.clone())
    }

    fn repeated_results(&self, fix: &str) -> Error {
        Error::other(format!(
            "topic {} has records from another cluster, and a new query would write all of its results again; {fix}. \
             To start over nevertheless, run SET '{RESUME_PROPERTY}' = 'false'",
            self.query.into.topic
        ))
    }

    /// Returns the groups that belong to no stored query, but are named like this one and have read only its topics.
    async fn find_predecessors(&self, groups: &BTreeSet<String>) -> Result<Vec<String>, Error> {
        let prefixes = application_prefixes(self.query);
        let sources = self.query.topics();

        let mut predecessors = Vec::new();
        for group in groups {
            let is_named_alike = prefixes.iter().any(|prefix| is_numbered(group, prefix));
            if !is_named_alike || self.is_stored(group) {
                continue;
            }

            let offsets = self
                .admin()
                .group_offsets(group, Isolation::ReadCommitted)
                .await?;
            let internal_prefix = format!("{group}-");
            let reads_same_topics = offsets
                .keys()
                .all(|(topic, _)| sources.contains(topic) || topic.starts_with(&internal_prefix));

            if reads_same_topics && !offsets.is_empty() {
                predecessors.push(group.clone());
            }
        }

        Ok(predecessors)
    }

    /// Fails unless `group` has exactly the internal topics that the query needs, and no mirror still copies them.
    async fn check_can_resume(&self, group: &str) -> Result<(), Error> {
        let needed = BTreeSet::from_iter(internal_topics(self.query, group)?);
        let existing = BTreeSet::from_iter(self.admin().streams_internal_topics(group).await?);

        if let Some(topic) = needed.symmetric_difference(&existing).next() {
            let difference = if needed.contains(topic) {
                "is missing"
            } else {
                "does not fit this statement"
            };
            return Err(self.repeated_results(&format!(
                "it cannot continue from group {group}, whose internal topic {topic} {difference}"
            )));
        }

        let sources = self.query.topics();
        let names: Vec<&str> = sources.iter().chain(&needed).map(String::as_str).collect();
        check_topics_are_writable(self.client, &names).await
    }

    /// Returns `default`, with a letter appended if a group, a topic or a stored query already has that ID.
    async fn unused_id(&self, default: &str, groups: &BTreeSet<String>) -> Result<String, Error> {
        let alternatives = ('b'..='z').map(|letter| format!("{default}{letter}"));

        for id in [default.to_owned()].into_iter().chain(alternatives) {
            if groups.contains(&id) || self.is_stored(&id) {
                continue;
            }
            if self.admin().streams_internal_topics(&id).await?.is_empty() {
                return Ok(id);
            }
        }

        Err(Error::other(format!(
            "group {default} and all its alternatives are in use; give the query's result another name"
        )))
    }

    fn is_stored(&self, application: &str) -> bool {
        let mut queries = self.stored.queries.values();

        queries.any(|query| query.application == application)
    }
}

/// Returns whether `id` consists of `prefix`, a number, and at most one lowercase letter.
fn is_numbered(id: &str, prefix: &str) -> bool {
    let Some(rest) = id.strip_prefix(prefix) else {
        return false;
    };

    let number = rest
        .strip_suffix(|last: char| last.is_ascii_lowercase())
        .unwrap_or(rest);
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::is_numbered;

    #[test]
    fn group_of_a_query_with_a_longer_name_is_no_predecessor() {
        let ids = [
            "sql-CSAS_A_12",
            "sql-CSAS_A_12b",
            "sql-CSAS_A_1_2",
            "sql-CSAS_A_b",
        ];

        assert_eq!(
            ids.map(|id| is_numbered(id, "sql-CSAS_A_")),
            [true, true, false, false]
        );
    }
}
