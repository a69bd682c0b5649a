//! Reads one numeric config of many topics.

use client::{Admin, Error};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use std::str::FromStr;

/// The maximum number of topics to pass to [`topic_limits`], which sends one request.
pub(crate) const MAX_TOPICS_PER_REQUEST: usize = 1_000;
const TOPIC_RESOURCE_TYPE: i8 = 2;

/// Returns the value of config `name` for those `topics` whose configs the user may describe.
pub(crate) async fn topic_limits<T: FromStr>(
    admin: &Admin,
    topics: &[&str],
    name: &str,
) -> Result<Vec<(String, T)>, Error> {
    let mut request = DescribeConfigsRequest::default();
    for topic in topics {
        request.resources.push(DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE_TYPE,
            resource_name: (*topic).to_owned().into(),
            configuration_keys: Some(vec![name.to_owned().into()]),
            ..DescribeConfigsResource::default()
        });
    }

    let channel = admin.client().any_channel().await?;
    let frame = admin.client().send(&channel, &request).await?;

    let mut found = Vec::new();
    for result in frame.decode()?.results {
        let text = result
            .configs
            .first()
            .and_then(|config| config.value.as_deref());
        if let Some(Ok(value)) = text.map(str::parse) {
            found.push((result.resource_name.to_string(), value));
        }
    }
    Ok(found)
}
