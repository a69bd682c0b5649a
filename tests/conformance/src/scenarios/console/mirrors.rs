//! Tests the Mirrors page, and what other pages and commands show of a mirror between two Thalweg nodes.

use super::super::cli_commands::thalweg_binary;
use super::super::metrics::reserve_address;
use super::browser::Browser;
use super::connect::{PLAIN_LOGIN_MODULE, config_with_sasl_listener, start_console, write_file};
use conformance::error::TestError;
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;

pub(crate) fn mirror_pages_work(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka cannot host a mirror".to_owned(),
        ));
    }
    let (sasl, secrets) = (
        reserve_address(context)?,
        context.path("secrets").display().to_string(),
    );
    let source = config_with_sasl_listener(context, &sasl)?;
    source.format_storage(context, &[])?;
    let source = source.start(context)?;
    write_file(
        context,
        "secrets",
        &format!(r#"login={PLAIN_LOGIN_MODULE} username="admin" password="admin";"#),
    )?;
    let destination = context
        .launch_config()?
        .with_config(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_config("allow.everyone.if.no.acl.found", "true")
        .with_config("config.providers", "file")
        .with_config(
            "config.providers.file.class",
            "org.apache.kafka.common.config.provider.FileConfigProvider",
        )
        .start(context)?;
    let (url, console) = start_console(context, "console", &format!("-b {}", destination.address))?;
    let binary = thalweg_binary(context)?.display().to_string();
    let browser = Browser::start(
        context,
        "mirrors.mjs",
        &[
            &binary,
            &source.address,
            &sasl,
            &secrets,
            &destination.address,
            &url,
        ],
    )?;
    browser.await_line("stop the source")?;
    source.kill()?;
    browser.finish()?;
    console.kill()?;
    destination.kill()
}
