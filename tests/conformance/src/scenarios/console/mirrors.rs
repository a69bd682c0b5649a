//! Tests the Mirrors page, and what other pages and commands show of a mirror between two Thalweg nodes.

use super::super::cli_commands::thalweg_binary;
use super::browser::Browser;
use super::connect::start_console;
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;

pub(crate) fn mirror_pages_work(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped("Apache Kafka cannot host a mirror".to_owned()));
    }
    let source = context.launch_config()?.start(context)?;
    let destination = context
        .launch_config()?
        .with_config("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .with_config("allow.everyone.if.no.acl.found", "true")
        .with_config("config.providers", "env")
        .with_config("config.providers.env.class", "org.apache.kafka.common.config.provider.EnvVarConfigProvider")
        .start(context)?;
    let (url, console) = start_console(context, "console", &format!("-b {}", destination.address))?;
    let binary = thalweg_binary(context)?.display().to_string();
    let browser = Browser::start(context, "mirrors.mjs", &[&binary, &source.address, &destination.address, &url])?;
    browser.await_line("stop the source")?;
    source.kill()?;
    browser.finish()?;
    console.kill()?;
    destination.kill()
}
