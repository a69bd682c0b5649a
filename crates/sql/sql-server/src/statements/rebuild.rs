//! Computes a materialized view again after its topic has been deleted and created again.
//!
//! The view gets a new application ID, and with it new offsets and state. Nothing that is left of it is lost: the new
//! topic is empty, and the sources have every record that the view has read.

use super::plan_change::{ChangePlanner, PlannedChange};
use crate::error::Error;
use crate::partitioning::check_internal_topic_names;
use crate::query_resources;
use crate::query_runner::query_not_found;
use crate::stored_state::StoredQuery;
use crate::topics::has_committed_records;
use crate::view_history::find_missing_input;
use client::{Admin, TopicMetadata};
use types::ErrorCode;

/// Plans the new start of the view with the query `id`. `planner` must have the client of the view's author.
pub(super) async fn plan_rebuild(
    planner: &ChangePlanner<'_>,
    id: &str,
) -> Result<PlannedChange, Error> {
    let old = planner
        .stored
        .queries
        .get(id)
        .ok_or_else(|| query_not_found(id))?;
    let topic = planner.client.refresh_topic(&old.topic, false).await?;
    check_can_rebuild(planner, old, &topic).await?;

    let plan = old.plan(&planner.services)?;
    let application = planner.new_application_id(&plan)?;
    check_internal_topic_names(&plan, &application)?;
    if let Some(author) = planner.permissions {
        query_resources::authorize(author, &plan, &application)?;
    }

    planner
        .topic_preparer()
        .configure_result_topic(&plan)
        .await?;

    let mut new = StoredQuery::clone(old);
    new.application = application;
    new.catalog_generation = planner.catalog_generation;

    // A restore or a mirror may have given the sources new IDs too.
    for (name, id) in &mut new.topic_ids {
        *id = planner
            .client
            .refresh_topic(name, false)
            .await?
            .id
            .to_string();
    }

    let command = format!("rebuild/{id}/execute");
    let message = format!("computing {} again", new.into);
    Ok(PlannedChange::new(
        vec![new.to_record()],
        planner.number,
        command,
        message,
    ))
}

async fn check_can_rebuild(
    planner: &ChangePlanner<'_>,
    view: &StoredQuery,
    topic: &TopicMetadata,
) -> Result<(), Error> {
    let client = planner.client;

    if !view.is_replaced(topic) {
        return Err(Error::other("another server has started it already"));
    }

    // A member that is still running could write to the new topic.
    match Admin::new((**client).clone())
        .describe_group(&view.application, false)
        .await
    {
        Ok(group) if !group.members.is_empty() => {
            return Err(Error::other("its query has not stopped on all servers yet"));
        }
        Err(error) if error.code() != Some(ErrorCode::GroupIdNotFound) => return Err(error.into()),
        _ => {}
    }

    if has_committed_records(client, topic).await? {
        return Err(Error::other(format!("topic {} has records", topic.name)));
    }

    match find_missing_input(client, view).await? {
        Some(reason) => Err(Error::other(reason)),
        None => Ok(()),
    }
}
