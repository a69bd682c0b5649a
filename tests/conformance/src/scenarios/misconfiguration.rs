//! Operator mistakes during cluster setup. Each must produce a message that names the cause, and none may appear to
//! succeed.

use super::cli_commands::{Cli, ensure_contains, thalweg_binary};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run_unchecked};

const REGISTRATION_TIMEOUT_CONFIG: &str = "initial.broker.registration.timeout.ms";

/// Two nodes: node 1 is a dedicated controller and the only voter of a dynamic quorum, and node 2 is a dedicated
/// broker.
struct ControllerAndBroker {
    plan: LaunchConfig,
    controller: ChildProcess,
    broker: ChildProcess,
    cli: Cli,
}

impl ControllerAndBroker {
    fn start(context: &ScenarioContext<'_>) -> Result<ControllerAndBroker, TestError> {
        let plan = as_controller(
            context
                .launch_config_for(BrokerKind::Thalweg)?
                .with_config_file(),
        );
        // The broker's session must not expire on a busy machine.
        let plan = plan.with_config("broker.session.timeout.ms", "3600000");
        plan.format_storage(context, &[])?;
        let controller = launch_and_await_ready(context, &plan)?;
        let second = broker_plan(context, &plan, "2")?;
        let cli = Cli {
            binary: thalweg_binary(context)?,
            address: second.address(),
        };
        Ok(ControllerAndBroker {
            plan,
            controller,
            broker: launch_and_await_ready(context, &second)?,
            cli,
        })
    }
}

pub(super) fn duplicate_broker_id(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let pair = ControllerAndBroker::start(context)?;
    let twin =
        broker_plan(context, &pair.plan, "2")?.with_config(REGISTRATION_TIMEOUT_CONFIG, "500");
    twin.write_config()?;
    expect_exit_with(
        twin.launch(context)?,
        &format!("another broker at {} has node.id 2", pair.cli.address),
    )
}

pub(super) fn duplicate_controller_id(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let pair = ControllerAndBroker::start(context)?;
    let start = || {
        let plan = as_controller(joining_controller_config(context, &pair.plan, "3")?);
        plan.format_storage(context, &["--no-initial-controllers"])?;
        Ok::<_, TestError>((
            launch_and_await_ready(context, &plan)?,
            controller_address(&plan),
        ))
    };
    let ((first, _), (_second, address)) = (start()?, start()?);
    let mentions_cause =
        |line: &str| line.contains("another controller has registered") && line.contains(&address);
    first.await_line(CLIENT_DEADLINE, |line| mentions_cause(line).then_some(()))
}

pub(super) fn voter_without_controller_role(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context
        .launch_config_for(BrokerKind::Thalweg)?
        .with_config_file();
    plan.format_storage(context, &[])?;
    launch_and_await_ready(context, &plan)?.kill()?;
    let plan = as_broker(plan);
    plan.write_config()?;
    expect_exit_with(plan.launch(context)?, "remove-controller 1")
}

pub(super) fn wrong_cluster_id(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let pair = ControllerAndBroker::start(context)?;
    let foreign_broker =
        broker_plan(context, &pair.plan, "3")?.with_config(REGISTRATION_TIMEOUT_CONFIG, "500");
    foreign_broker.write_config()?;
    let meta = foreign_broker.data.join("meta.properties");
    let text = std::fs::read_to_string(&meta).context(meta.display())?;
    std::fs::write(&meta, text.replace("cluster.id=4", "cluster.id=5")).context(meta.display())?;
    expect_exit_with(
        foreign_broker.launch(context)?,
        &format!(
            "{} belongs to a different cluster",
            controller_address(&pair.plan)
        ),
    )
}

/// Reformats the only controller while a broker is running. The broker refuses to truncate committed metadata records,
/// and must then exit. This is a regression test: the broker used to keep running without its Raft thread.
pub(super) fn controller_reformatted(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let pair = ControllerAndBroker::start(context)?;
    // Create many metadata records. The broker's metadata log must be longer than the reformatted controller's log,
    // even if the broker only fetches after the controller has had time to write new records.
    pair.cli
        .run_for_stdout(&["topic", "create", "t", "--partitions", "200"])?;
    pair.controller.kill()?;
    std::fs::remove_dir_all(&pair.plan.data).context("removing the controller's data")?;
    pair.plan.format_storage(context, &[])?;
    let _controller = launch_and_await_ready(context, &pair.plan)?;
    expect_exit_with(pair.broker, "The controllers have lost metadata")
}

pub(super) fn three_voters_added_concurrently(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let dynamic = context
        .launch_config_for(BrokerKind::Thalweg)?
        .with_config_file();
    let fixed = LaunchConfig::static_cluster(vec![context.launch_config_for(BrokerKind::Thalweg)?])
        .remove(0);
    for plan in [dynamic, fixed] {
        plan.format_storage(context, &[])?;
        launch_and_await_ready(context, &plan)?.kill()?;
        let voters = format!(
            "1@{},2@127.0.0.1:{},3@127.0.0.1:{}",
            controller_address(&plan),
            context.reserve_port(),
            context.reserve_port()
        );
        let plan = plan.with_config("controller.quorum.voters", &voters);
        plan.write_config()?;
        expect_exit_with(
            plan.launch(context)?,
            "controller.quorum.voters adds [2, 3]",
        )?;
    }
    Ok(())
}

pub(super) fn commands_reject_wrong_nodes(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let pair = ControllerAndBroker::start(context)?;
    pair.cli.run_for_stdout(&["topic", "create", "t"])?;
    for (line, reason) in [
        ("cluster drain 99", "broker 99 does not exist"),
        ("cluster move t --to 1", "broker 1 does not exist"),
        ("cluster move t --to 2,2", "lists broker 2 twice"),
        ("cluster unregister 2", "broker 2 is still active"),
        (
            &format!("cluster add-controller 2 --at {}", pair.cli.address),
            "is not a controller listener",
        ),
        (
            &format!("cluster quorum -b {}", controller_address(&pair.plan)),
            "is a controller listener",
        ),
    ] {
        expect_cli_failure(&pair.cli, line, reason)?;
    }
    Ok(())
}

pub(super) fn commands_report_offline_nodes(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let ControllerAndBroker {
        plan,
        controller,
        broker,
        cli,
    } = ControllerAndBroker::start(context)?;
    launch_and_await_ready(context, &broker_plan(context, &plan, "3")?)?.kill()?;
    let is_missed = || {
        Ok(cli
            .run_for_stdout(&["cluster", "describe"])?
            .contains("fenced")
            .then_some(()))
    };
    poll_until(
        CLIENT_DEADLINE,
        || "broker 3 is not fenced".to_owned(),
        is_missed,
    )?;
    ensure_contains(&cli.run_for_stdout(&["cluster", "log-dirs"])?, &["online"])?;
    expect_cli_failure(&cli, "cluster log-dirs --broker 3", "broker 3 is fenced")?;

    controller.kill()?;
    ensure_contains(
        &cli.run_for_stdout(&["cluster", "describe"])?,
        &[&cli.address, "no majority of the controllers is reachable"],
    )?;
    expect_cli_failure(
        &cli,
        "cluster health",
        "no majority of the controllers is reachable",
    )?;
    expect_cli_failure(
        &cli,
        "doctor",
        "no majority of the controllers is reachable",
    )?;
    let mentions_cause = |line: &str| {
        line.contains("waiting for the controller") && line.contains(&controller_address(&plan))
    };
    broker.await_line(CLIENT_DEADLINE, |line| mentions_cause(line).then_some(()))
}

/// Returns a formatted broker that bootstraps its quorum from `controller`.
fn broker_plan(
    context: &ScenarioContext<'_>,
    controller: &LaunchConfig,
    id: &str,
) -> Result<LaunchConfig, TestError> {
    let plan = as_broker(joining_controller_config(context, controller, id)?);
    plan.format_storage(context, &["--no-initial-controllers"])?;
    Ok(plan)
}

fn joining_controller_config(
    context: &ScenarioContext<'_>,
    controller: &LaunchConfig,
    id: &str,
) -> Result<LaunchConfig, TestError> {
    let plan = LaunchConfig::dynamic_cluster(vec![context.launch_config_for(BrokerKind::Thalweg)?])
        .remove(0);
    Ok(plan.with_config("node.id", id).with_config(
        "controller.quorum.bootstrap.servers",
        &controller_address(controller),
    ))
}

fn as_broker(plan: LaunchConfig) -> LaunchConfig {
    let listener = format!("PLAINTEXT://{}", plan.address());
    plan.with_config("process.roles", "broker")
        .with_config("listeners", &listener)
}

fn as_controller(plan: LaunchConfig) -> LaunchConfig {
    let listener = format!("CONTROLLER://{}", controller_address(&plan));
    plan.with_config("process.roles", "controller")
        .with_config("listeners", &listener)
        .with_config("advertised.listeners", &listener)
}

fn controller_address(plan: &LaunchConfig) -> String {
    format!("{}:{}", plan.host, plan.controller_port)
}

fn launch_and_await_ready(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<ChildProcess, TestError> {
    let running = plan.launch(context)?;
    plan.await_ready(&running)?;
    Ok(running)
}

/// Checks that the node exits on its own with status 1 and prints `reason`.
fn expect_exit_with(node: ChildProcess, reason: &str) -> Result<(), TestError> {
    node.await_exit(CLIENT_DEADLINE)?;
    ensure_contains(&node.output_text(), &[reason])?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.code() == Some(1), || {
        format!("the node exited with {status}")
    })
}

fn expect_cli_failure(cli: &Cli, line: &str, reason: &str) -> Result<(), TestError> {
    let output = run_unchecked(
        &mut cli.build_command(&line.split(' ').collect::<Vec<_>>()),
        CLIENT_DEADLINE,
    )?;
    ensure(!output.status.success(), || {
        format!("`{line}` should have failed: {}", output.stdout_text())
    })?;
    ensure_contains(&(output.stdout_text() + &output.stderr), &[reason])
}
