//! `thalweg security rotate-ca`: replaces the CA of a running cluster.
//!
//! | after | trusted | signs | first checks that every node |
//! |---|---|---|---|
//! | `start` | old and new | old | |
//! | `reissue` | old and new | new | trusts the new CA |
//! | `finish` | new | new | has a certificate from the new CA |
//!
//! A node cannot make these checks itself, because it sees only its own files.

use super::certificate_authority::{
    CA_CERT_FILE, CA_KEY_FILE, CertificateAuthority, NEXT_CA_KEY_FILE,
};
use super::client_files;
use super::cluster_state::{ClusterState, Rotation, STATE_FILE};
use super::name_constraints::ConstraintArgs;
use super::nodes::{KAFKA_PORTS, Node};
use super::renew::{ChangeArgs, Holder, deliver_to_node, reissue};
use super::replacement::Replacement;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::parse_timeout;
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use network::{Channel, ChannelOptions, ClientSecurity};
use tokio::time::{Duration, Instant, sleep};

/// The user as which the checks connect. It needs no permissions.
const PROBE_USER: &str = "thalweg-ca-rotation";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub(crate) enum RotationStep {
    /// Step 1: create a new CA, and trust it in addition to the old one. It may sign for the same hosts
    #[command(after_help = examples!("thalweg security rotate-ca start --ip-range 10.0.0.0/16"))]
    Start {
        #[command(flatten)]
        constraints: ConstraintArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Step 2: once every node trusts the new CA, replace all certificates with ones that it signs
    #[command(after_help = examples!("thalweg security rotate-ca reissue"))]
    Reissue(CheckedStepArgs),
    /// Step 3: once every node has its new certificate, stop trusting the old CA
    #[command(after_help = examples!(
        "thalweg security rotate-ca finish --dry-run",
        "thalweg security rotate-ca finish",
    ))]
    Finish(CheckedStepArgs),
}

#[derive(Args)]
pub(crate) struct CheckedStepArgs {
    /// Do not check these nodes, because they are stopped, removed or not reachable from here
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    skip_node: Vec<usize>,
    /// How long to wait for the nodes to load the files of the previous step
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(super) fn run(step: &RotationStep) -> Result<(), Failure> {
    match step {
        RotationStep::Start {
            constraints,
            change,
        } => start(constraints, change),
        RotationStep::Reissue(args) => reissue_all(args),
        RotationStep::Finish(args) => finish(args),
    }
}

/// Runs step 1 of a rotation: creates the next CA, and adds it to all truststores.
fn start(constraints: &ConstraintArgs, change: &ChangeArgs) -> Result<(), Failure> {
    let mut state = ClusterState::load(&change.dir)?;
    let Rotation::None = state.rotation else {
        return Err(out_of_order(&state.rotation));
    };

    let constraints = state
        .ca
        .constraints
        .clone()
        .extended(constraints, &state.nodes);
    let next = CertificateAuthority::new(state.ca.generation + 1, constraints)?;
    state.rotation = Rotation::Started(next.certificate.clone());

    let mut replacement = Replacement::new(&change.dir);
    replacement.write(NEXT_CA_KEY_FILE, &next.private_key_pem());
    let mut next_steps = replace_truststores(&state, &mut replacement)?;
    replacement.write(STATE_FILE, &state.to_json());

    next_steps.push("Restart the clients, so that they trust the new CA.".to_owned());
    next_steps.push("Run `thalweg security rotate-ca reissue`.".to_owned());
    change.apply(&replacement, &next_steps)
}

/// Runs step 2 of a rotation: once all nodes trust the next CA, issues all certificates from it.
fn reissue_all(args: &CheckedStepArgs) -> Result<(), Failure> {
    let dir = &args.change.dir;
    let mut state = ClusterState::load(dir)?;
    let Rotation::Started(next) = &state.rotation else {
        return Err(out_of_order(&state.rotation));
    };

    // Advance the state first, so that `signing_ca` returns the new CA. It is saved only after the probe.
    state.rotation = Rotation::Reissued(next.clone());
    let authority = state.signing_ca(dir)?;

    // The probe's certificate is from the new CA, so a node accepts it only if it trusts that CA.
    let probe = Probe {
        identity_pem: authority.issue_for_user(PROBE_USER)?,
        trusted_pem: state.trusted_pem(),
        expectation: "trusts the new CA",
        node_file: CA_CERT_FILE,
    };
    probe.await_nodes(&state.nodes, args)?;

    let mut replacement = Replacement::new(dir);
    let mut next_steps = reissue(&Holder::all(dir, &state)?, &authority, &mut replacement)?;
    replacement.write(STATE_FILE, &state.to_json());

    next_steps.push("Run `thalweg security rotate-ca finish`.".to_owned());
    args.change.apply(&replacement, &next_steps)
}

/// Runs step 3 of a rotation: once all nodes present certificates from the next CA, stops trusting the old one.
fn finish(args: &CheckedStepArgs) -> Result<(), Failure> {
    let dir = &args.change.dir;
    let mut state = ClusterState::load(dir)?;
    let Rotation::Reissued(_) = state.rotation else {
        return Err(out_of_order(&state.rotation));
    };

    let authority = state.signing_ca(dir)?;
    let probe = Probe {
        identity_pem: authority.issue_for_user(PROBE_USER)?,
        // Trusting only the new CA makes the handshake fail while a node still presents its old certificate.
        trusted_pem: authority.certificate.pem.clone(),
        expectation: "has a certificate from the new CA",
        node_file: super::files::NODE_KEY_FILE,
    };
    probe.await_nodes(&state.nodes, args)?;

    state.ca = authority.certificate.clone();
    state.rotation = Rotation::None;

    let mut replacement = Replacement::new(dir);
    let next_steps = replace_truststores(&state, &mut replacement)?;
    // The order matters: until the state file is replaced, a repeated command needs the next CA's key file.
    replacement.write(CA_KEY_FILE, &authority.private_key_pem());
    replacement.write(STATE_FILE, &state.to_json());
    replacement.remove(NEXT_CA_KEY_FILE);

    args.change.apply(&replacement, &next_steps)
}

fn out_of_order(rotation: &Rotation) -> Failure {
    let (situation, next_step) = match rotation {
        Rotation::None => ("no CA rotation is in progress", "start"),
        Rotation::Started(_) => (
            "a CA rotation has started, but the certificates are not reissued yet",
            "reissue",
        ),
        Rotation::Reissued(_) => (
            "the certificates are reissued, but the old CA is still trusted",
            "finish",
        ),
    };

    Failure::msg(format!(
        "{situation}: the next step is `thalweg security rotate-ca {next_step}`"
    ))
}

/// Adds the CAs that `state` trusts to `replacement`, for all nodes and clients. Returns the operator's next steps.
fn replace_truststores(
    state: &ClusterState,
    replacement: &mut Replacement<'_>,
) -> Result<Vec<String>, Failure> {
    let trusted_pem = state.trusted_pem();
    let source = replacement.dir.join(CA_CERT_FILE);
    replacement.write(CA_CERT_FILE, &trusted_pem);

    let mut next_steps = Vec::new();
    for node in &state.nodes {
        next_steps.extend(deliver_to_node(
            node,
            &source,
            CA_CERT_FILE,
            &trusted_pem,
            replacement,
        ));
    }

    client_files::replace_trusted_certificates(&state.ca.pem, &trusted_pem, replacement)?;
    next_steps.push(format!(
        "Give {} to the clients that have their own copy of it.",
        source.display()
    ));

    Ok(next_steps)
}

/// A connection that succeeds only if a node has loaded the files of the previous step.
struct Probe {
    /// The client's key and certificate.
    identity_pem: String,
    trusted_pem: String,
    /// What a successful connection shows about the node.
    expectation: &'static str,
    /// The node's file that the previous step has replaced.
    node_file: &'static str,
}

impl Probe {
    /// Waits until all Kafka ports of the nodes that `args` does not skip accept the connection.
    fn await_nodes(&self, nodes: &[Node], args: &CheckedStepArgs) -> Result<(), Failure> {
        for id in &args.skip_node {
            let is_known = nodes.iter().any(|node| node.id == *id);
            if !is_known {
                let state_file = args.change.dir.join(STATE_FILE);
                return Err(Failure::msg(format!(
                    "--skip-node: {} has no node {id}",
                    state_file.display()
                )));
            }
        }

        let options = self.channel_options()?;
        block_on(async {
            let deadline = Instant::now() + args.timeout;

            for node in nodes
                .iter()
                .filter(|node| !args.skip_node.contains(&node.id))
            {
                self.await_node(node, &options, deadline).await?;
            }

            Ok(())
        })
    }

    /// Connects to each Kafka port of `node` until it succeeds, and fails if that has not happened by `deadline`.
    async fn await_node(
        &self,
        node: &Node,
        options: &ChannelOptions,
        deadline: Instant,
    ) -> Result<(), Failure> {
        for port in KAFKA_PORTS
            .into_iter()
            .filter(|port| node.listens_on(*port))
        {
            while let Err(error) = Channel::connect(&node.address(port), options.clone()).await {
                if Instant::now() >= deadline {
                    return Err(Failure::msg(format!(
                        "cannot confirm that node {id} {}: {error}. Replace its {}, and check its log. If the node is \
                         stopped, removed or not reachable from here, add --skip-node {id}",
                        self.expectation,
                        self.node_file,
                        id = node.id,
                    )));
                }

                sleep(PROBE_INTERVAL).await;
            }
        }

        Ok(())
    }

    fn channel_options(&self) -> Result<ChannelOptions, Failure> {
        let (key, chain) = self.identity_pem.split_at(
            self.identity_pem
                .find("-----BEGIN CERTIFICATE")
                .expect("a certificate follows the key"),
        );

        let security = ClientSecurity::read(&|name| match name {
            "security.protocol" => Some("SSL".to_owned()),
            "ssl.keystore.key" => Some(key.to_owned()),
            "ssl.keystore.certificate.chain" => Some(chain.to_owned()),
            "ssl.truststore.certificates" => Some(self.trusted_pem.clone()),
            _ => None,
        });

        Ok(ChannelOptions {
            connect_timeout: PROBE_TIMEOUT,
            request_timeout: PROBE_TIMEOUT,
            security: security.map_err(Failure::msg)?,
            ..ChannelOptions::default()
        })
    }
}
