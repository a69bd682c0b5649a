//! Tells the user when producing to a topic has created it, because the name may be misspelled.

use cli_common::output::{self, Failure};
use client::{Client, ErrorCode};

/// Watches a topic that the brokers may create automatically (`auto.create.topics.enable`).
pub(crate) struct CreationNotice {
    client: Client,
    /// The topic, for as long as it is not known to exist.
    missing_topic: Option<String>,
}

impl CreationNotice {
    /// Checks whether `topic` exists, without creating it. `client` must be the one that the producer uses.
    ///
    /// # Errors
    /// Fails if the topic cannot be described for any other reason than that it does not exist.
    pub(crate) async fn prepare(client: &Client, topic: &str) -> Result<CreationNotice, Failure> {
        let may_create = false;
        let missing_topic = match client.refresh_topic(topic, may_create).await {
            Ok(_) => None,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                Some(topic.to_owned())
            }
            Err(error) => return Err(error.into()),
        };

        Ok(CreationNotice {
            client: client.clone(),
            missing_topic,
        })
    }

    /// Prints a warning, once, if the producer has found the missing topic since.
    pub(crate) fn print_if_created(&mut self) {
        let Some(name) = &self.missing_topic else {
            return;
        };
        let metadata = self.client.metadata();
        let Some(topic) = metadata.topics.get(name) else {
            return;
        };

        let partitions = output::format_count(topic.partitions.len(), "partition");
        output::print_warning(format!(
            "created topic {name} with {partitions}, because it did not exist; if the name is wrong, run `thalweg \
             topic delete {name}`"
        ));
        self.missing_topic = None;
    }
}
