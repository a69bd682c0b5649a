//! Tests one console for several clusters: Thalweg with passwords and with single sign-on, Apache Kafka, and a cluster
//! that is unreachable.

use super::super::cli_commands::thalweg_binary;
use super::super::metrics::reserve_address;
use super::browser::Browser;
use super::connect::{start_console, write_file};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run, run_unchecked};
use std::process::Command;

const PROD_PROFILE: &str = "thalweg/profiles/prod.properties";

pub(crate) fn serves_several_clusters(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = thalweg_binary(context)?;
    let kafka = context
        .launch_config_for(BrokerKind::Kafka)?
        .start(context)?;
    let (issuer, provider) = super::start_identity_provider(context, &binary)?;
    let secured =
        super::start_node_with_auth(context, &binary, &reserve_address(context)?, &issuer)?;
    let address = secured.await_ready()?;
    write_client_configs(context, &address, &kafka.address, &issuer)?;
    let thalweg = |args: &str| {
        let mut command = Command::new(&binary);
        command
            .args(args.split(' '))
            .current_dir(&context.dir)
            .env("XDG_CONFIG_HOME", &context.dir);
        command
    };
    run(
        &mut thalweg("topic create payments -X prod"),
        CLIENT_DEADLINE,
    )?;
    run(
        &mut thalweg(&format!("topic create clicks scratch -b {}", kafka.address)),
        CLIENT_DEADLINE,
    )?;
    for (args, expected) in [
        (
            "--listen 0.0.0.0:0 --cluster prod --cluster open=127.0.0.1:1 --cluster sso=sso.properties",
            "--cluster open: 0.0.0.0:0 can be reached",
        ),
        (
            "--cluster a=misspelled.properties",
            "thalweg.console.readonly is not a setting",
        ),
        (
            "--cluster a=127.0.0.1:1 --cluster a=127.0.0.1:2",
            "given twice",
        ),
        (
            "--cluster prod --console-connect http://127.0.0.1:1",
            "cannot be used with",
        ),
    ] {
        let output = run_unchecked(&mut thalweg(&format!("console {args}")), CLIENT_DEADLINE)?;
        ensure(output.stderr.contains(expected), || {
            format!("thalweg console {args} printed: {}", output.stderr)
        })?;
    }
    let clusters = format!(
        "--cluster legacy={} --cluster prod --cluster sso=sso.properties --cluster archive=archive.properties --cluster offline={}",
        kafka.address,
        reserve_address(context)?
    );
    let (url, console) = start_console(context, "console", &clusters)?;
    Browser::start(context, "clusters.mjs", &[&url])?.finish()?;
    [console, secured, provider]
        .into_iter()
        .try_for_each(ChildProcess::kill)?;
    kafka.kill()
}

fn write_client_configs(
    context: &ScenarioContext<'_>,
    secured: &str,
    kafka: &str,
    issuer: &str,
) -> Result<(), TestError> {
    std::fs::create_dir_all(context.path("thalweg/profiles")).context("the profile directory")?;
    let sasl = format!("bootstrap.servers={secured}\nsecurity.protocol=SASL_PLAINTEXT");
    let login = r#"org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="a:dmin";"#;
    write_file(
        context,
        PROD_PROFILE,
        &format!("{sasl}\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}\n"),
    )?;
    let sso = format!(
        "{sasl}\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={issuer}/token\n\
         sasl.oauthbearer.client.credentials.client.id=console\nsasl.oauthbearer.client.credentials.client.secret=unused\n\
         thalweg.console.oidc.issuer={issuer}\nthalweg.console.oidc.client.id=console\n\
         thalweg.console.oidc.client.secret=a secret\nthalweg.console.oidc.ca.file=papers/ca.pem\n"
    );
    write_file(context, "sso.properties", &sso)?;
    write_file(
        context,
        "archive.properties",
        &format!("bootstrap.servers={kafka}\nthalweg.console.read.only=true\n"),
    )?;
    write_file(
        context,
        "misspelled.properties",
        &format!("bootstrap.servers={kafka}\nthalweg.console.readonly=true\n"),
    )
}
