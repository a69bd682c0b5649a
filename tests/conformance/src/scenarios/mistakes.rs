//! Operator mistakes during cluster setup. Each must produce a message that names the cause, and none may appear to
//! succeed.

use super::commands::{Cli, contains, program};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, run_any, until};
use conformance::rig::ScenarioContext;

const GIVES_UP: &str = "initial.broker.registration.timeout.ms";

/// Two nodes: node 1 is a dedicated controller and the only voter of a dynamic quorum, and node 2 is a dedicated
/// broker.
struct ControllerAndBroker {
    plan: Plan,
    controller: Running,
    broker: Running,
    cli: Cli,
}

impl ControllerAndBroker {
    fn start(scene: &ScenarioContext<'_>) -> Result<ControllerAndBroker, Fault> {
        let plan = as_controller(scene.plan_of(Kind::Thalweg)?.configured());
        // The broker's session must not expire on a busy machine.
        let plan = plan.with("broker.session.timeout.ms", "3600000");
        plan.format(scene, &[])?;
        let controller = ready(scene, &plan)?;
        let second = broker_of(scene, &plan, "2")?;
        let cli = Cli { program: program(scene)?, address: second.address() };
        Ok(ControllerAndBroker { plan, controller, broker: ready(scene, &second)?, cli })
    }
}

pub(super) fn id_twice(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pair = ControllerAndBroker::start(scene)?;
    let twin = broker_of(scene, &pair.plan, "2")?.with(GIVES_UP, "500");
    twin.write_config()?;
    ends_with(twin.launch(scene)?, &format!("another broker at {} has node.id 2", pair.cli.address))
}

pub(super) fn controller_id_twice(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pair = ControllerAndBroker::start(scene)?;
    let start = || {
        let plan = as_controller(joining(scene, &pair.plan, "3")?);
        plan.format(scene, &["--no-initial-controllers"])?;
        Ok::<_, Fault>((ready(scene, &plan)?, for_controllers(&plan)))
    };
    let ((first, _), (_second, address)) = (start()?, start()?);
    let names_it = |line: &str| line.contains("another controller has registered") && line.contains(&address);
    first.await_line(CLIENT_DEADLINE, |line| names_it(line).then_some(()))
}

pub(super) fn voter_without_its_role(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let plan = scene.plan_of(Kind::Thalweg)?.configured();
    plan.format(scene, &[])?;
    ready(scene, &plan)?.kill()?;
    let plan = as_broker(plan);
    plan.write_config()?;
    ends_with(plan.launch(scene)?, "remove-controller 1")
}

pub(super) fn other_cluster(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pair = ControllerAndBroker::start(scene)?;
    let stranger = broker_of(scene, &pair.plan, "3")?.with(GIVES_UP, "500");
    stranger.write_config()?;
    let meta = stranger.data.join("meta.properties");
    let text = std::fs::read_to_string(&meta).during(meta.display())?;
    std::fs::write(&meta, text.replace("cluster.id=4", "cluster.id=5")).during(meta.display())?;
    ends_with(stranger.launch(scene)?, &format!("{} belongs to another cluster", for_controllers(&pair.plan)))
}

/// The Raft thread panics rather than truncate committed records, and the broker must then exit. It used to keep
/// running without that thread.
pub(super) fn controller_formatted_anew(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pair = ControllerAndBroker::start(scene)?;
    // This many records keep the broker's log longer than the new controller's, however late it fetches.
    pair.cli.text(&["topic", "create", "t", "--partitions", "200"])?;
    pair.controller.kill()?;
    std::fs::remove_dir_all(&pair.plan.data).during("the controller's data")?;
    pair.plan.format(scene, &[])?;
    let _controller = ready(scene, &pair.plan)?;
    ends_with(pair.broker, "The controllers have lost metadata")
}

pub(super) fn three_voters_at_once(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let dynamic = scene.plan_of(Kind::Thalweg)?.configured();
    let fixed = Plan::together(vec![scene.plan_of(Kind::Thalweg)?]).remove(0);
    for plan in [dynamic, fixed] {
        plan.format(scene, &[])?;
        ready(scene, &plan)?.kill()?;
        let voters = format!("1@{},2@127.0.0.1:{},3@127.0.0.1:{}", for_controllers(&plan), scene.port(), scene.port());
        let plan = plan.with("controller.quorum.voters", &voters);
        plan.write_config()?;
        ends_with(plan.launch(scene)?, "controller.quorum.voters adds [2, 3]")?;
    }
    Ok(())
}

pub(super) fn wrong_nodes(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pair = ControllerAndBroker::start(scene)?;
    pair.cli.text(&["topic", "create", "t"])?;
    for (line, why) in [
        ("cluster drain 99", "there is no broker 99"),
        ("cluster move t --to 1", "there is no broker 1"),
        ("cluster move t --to 2,2", "lists broker 2 twice"),
        ("cluster unregister 2", "broker 2 is still active"),
        (&format!("cluster add-controller 2 --at {}", pair.cli.address), "is no listener of a controller"),
        (&format!("cluster quorum -b {}", for_controllers(&pair.plan)), "is a listener for controllers"),
    ] {
        fails_with(&pair.cli, line, why)?;
    }
    Ok(())
}

pub(super) fn absent_nodes(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let ControllerAndBroker { plan, controller, broker, cli } = ControllerAndBroker::start(scene)?;
    ready(scene, &broker_of(scene, &plan, "3")?)?.kill()?;
    let is_missed = || Ok(cli.text(&["cluster", "describe"])?.contains("fenced").then_some(()));
    until(CLIENT_DEADLINE, || "broker 3 is not fenced".to_owned(), is_missed)?;
    contains(&cli.text(&["cluster", "log-dirs"])?, &["online"])?;
    fails_with(&cli, "cluster log-dirs --broker 3", "broker 3 is fenced")?;

    controller.kill()?;
    contains(&cli.text(&["cluster", "describe"])?, &[&cli.address, "no majority of them is reached"])?;
    fails_with(&cli, "cluster health", "no majority of them is reached")?;
    fails_with(&cli, "doctor", "no majority of them is reached")?;
    let names_it = |line: &str| line.contains("waits for its controller") && line.contains(&for_controllers(&plan));
    broker.await_line(CLIENT_DEADLINE, |line| names_it(line).then_some(()))
}

/// Returns a formatted broker that bootstraps its quorum from `controller`.
fn broker_of(scene: &ScenarioContext<'_>, controller: &Plan, id: &str) -> Result<Plan, Fault> {
    let plan = as_broker(joining(scene, controller, id)?);
    plan.format(scene, &["--no-initial-controllers"])?;
    Ok(plan)
}

fn joining(scene: &ScenarioContext<'_>, controller: &Plan, id: &str) -> Result<Plan, Fault> {
    let plan = Plan::joining(vec![scene.plan_of(Kind::Thalweg)?]).remove(0);
    Ok(plan.with("node.id", id).with("controller.quorum.bootstrap.servers", &for_controllers(controller)))
}

fn as_broker(plan: Plan) -> Plan {
    let listener = format!("PLAINTEXT://{}", plan.address());
    plan.with("process.roles", "broker").with("listeners", &listener)
}

fn as_controller(plan: Plan) -> Plan {
    let listener = format!("CONTROLLER://{}", for_controllers(&plan));
    plan.with("process.roles", "controller").with("listeners", &listener).with("advertised.listeners", &listener)
}

fn for_controllers(plan: &Plan) -> String {
    format!("{}:{}", plan.host, plan.controller_port)
}

fn ready(scene: &ScenarioContext<'_>, plan: &Plan) -> Result<Running, Fault> {
    let running = plan.launch(scene)?;
    plan.await_ready(&running)?;
    Ok(running)
}

/// Checks that the node exits on its own with status 1 and prints `why`.
fn ends_with(node: Running, why: &str) -> Result<(), Fault> {
    node.await_end(CLIENT_DEADLINE)?;
    contains(&node.said(), &[why])?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.code() == Some(1), || format!("it ended with {status}"))
}

fn fails_with(cli: &Cli, line: &str, why: &str) -> Result<(), Fault> {
    let said = run_any(&mut cli.command(&line.split(' ').collect::<Vec<_>>()), CLIENT_DEADLINE)?;
    ensure(!said.status.success(), || format!("`{line}` has succeeded: {}", said.text()))?;
    contains(&(said.text() + &said.stderr), &[why])
}
