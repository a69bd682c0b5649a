//! `thalweg security init`: writes a certificate authority, a directory for each node and the administrator's client
//! files.
//!
//! The nodes' data directories are formatted here and not at their first start. A node that formatted an empty disk as
//! an initial voter would also do so after losing its disk, and would then vote without the log that it acknowledged.

use super::certificate_authority::{CA_CERT_FILE, CA_KEY_FILE, CertificateAuthority};
use super::client_files::{ClientSettings, JAVA_FILE, PASSWORD_FILE};
use super::cluster_state::{ClusterState, FORMAT_VERSION, Rotation, STATE_FILE};
use super::files::{
    self, BOOTSTRAP_FILE, CLIENTS_DIR, CONFIG_FILE, absolute_path, create_private_dir,
    write_secret, write_world_readable,
};
use super::name_constraints::{ConstraintArgs, NameConstraints};
use super::node_config::{SERVICES, Service, write_initial_config, write_node_dir};
use super::nodes::{KAFKA_PORTS, Node, Port, addresses, parse_nodes};
use crate::cmd::storage::{format_cluster, new_cluster_id};
use auth::ScramHash;
use clap::{Args, ValueEnum};
use cli_common::options::{OutputArgs, OutputFormat};
use cli_common::output::{Failure, print_json_line, print_line, print_warning};
use cli_common::shell_command::shell_quote;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use types::Uuid;

#[derive(Args)]
pub(crate) struct InitArgs {
    /// The nodes, as clients and other nodes reach them; separate them with commas, or repeat the option. PORT is the
    /// client port (9092), and the node's other ports shift with it. A repeated host gets ports that are 100 higher
    #[arg(
        long,
        alias = "hosts",
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        default_value = "localhost"
    )]
    host: Vec<String>,
    #[command(flatten)]
    constraints: ConstraintArgs,
    /// Name of the administrator, who gets a generated password
    #[arg(long, value_name = "NAME", default_value = "admin", value_parser = files::user_name)]
    admin: String,
    /// The services that each node runs [default: all, or http if thalweg-sql is not installed]
    #[arg(long, value_enum)]
    services: Option<ServiceSet>,
    /// Output directory
    #[arg(long, value_name = "DIR", default_value = files::DEFAULT_OUTPUT_DIR)]
    dir: PathBuf,
    #[command(flatten)]
    format: OutputArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum ServiceSet {
    /// The console, the schema registry, the REST proxy and SQL
    All,
    /// The console, the schema registry and the REST proxy
    Http,
    /// No services
    None,
}

impl ServiceSet {
    fn ports(self) -> Vec<Port> {
        let mut ports = KAFKA_PORTS.to_vec();
        ports.push(Port::Metrics);

        let service_ports = SERVICES.iter().map(|service| service.port);
        ports.extend(service_ports.filter(|port| self.includes(*port)));
        ports
    }

    fn includes(self, service_port: Port) -> bool {
        match self {
            ServiceSet::All => true,
            ServiceSet::Http => !matches!(service_port, Port::Sql | Port::Postgres),
            ServiceSet::None => false,
        }
    }
}

/// The cluster to set up.
struct Plan<'a> {
    dir: &'a Path,
    admin: &'a str,
    nodes: Vec<Node>,
    constraints: NameConstraints,
    /// The ports that each node listens on.
    ports: Vec<Port>,
}

/// Writes the keys, configs and formatted directories of a new cluster, and prints how to start it.
pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let lacks_sql = args.services.is_none() && cli_common::sql::executable_path().is_err();
    let services = match args.services {
        Some(services) => services,
        None if lacks_sql => ServiceSet::Http,
        None => ServiceSet::All,
    };

    let ports = services.ports();
    let nodes = parse_nodes(&args.host, &ports)
        .map_err(|reason| Failure::msg(format!("--host: {reason}")))?;
    let plan = Plan {
        dir: &args.dir,
        admin: &args.admin,
        constraints: NameConstraints::new(&args.constraints, &nodes),
        nodes,
        ports,
    };

    plan.check_output_dir()?;
    let cluster_id = plan.write()?;

    if lacks_sql {
        print_warning(
            "SQL is disabled because thalweg-sql is not installed on this machine. To enable SQL, install it on the \
             nodes and uncomment the thalweg.sql settings in their server.properties",
        );
    }
    match args.format.output {
        OutputFormat::Json => print_json_line(&plan.to_json(cluster_id)),
        OutputFormat::Text => plan.next_steps(cluster_id).iter().try_for_each(print_line),
    }
}

impl Plan<'_> {
    fn config_path(&self, node: &Node) -> PathBuf {
        self.dir.join(node.name()).join(CONFIG_FILE)
    }

    fn admin_dir(&self) -> PathBuf {
        self.dir.join(CLIENTS_DIR).join(self.admin)
    }

    fn services(&self) -> impl Iterator<Item = &'static Service> {
        SERVICES
            .iter()
            .filter(|service| self.ports.contains(&service.port))
    }

    /// Fails if the output directory cannot hold log directories, or already has a file that would be written.
    fn check_output_dir(&self) -> Result<(), Failure> {
        let dir = absolute_path(self.dir)?;
        if dir.to_string_lossy().contains(',') {
            return Err(Failure::msg(format!(
                "{} contains a comma, which would split log.dirs: specify another directory with --dir",
                dir.display()
            )));
        }

        let shared_names = [
            CA_KEY_FILE,
            CA_CERT_FILE,
            BOOTSTRAP_FILE,
            STATE_FILE,
            CLIENTS_DIR,
        ];
        let mut names = Vec::from(shared_names.map(str::to_owned));
        for node in &self.nodes {
            names.push(node.name());
            names.push(format!("{}.pem", node.name()));
        }

        for name in names {
            let path = self.dir.join(name);
            // Unlike `exists`, this also finds a dangling symbolic link.
            if path.symlink_metadata().is_ok() {
                return Err(Failure::msg(format!(
                    "{} already exists, and keys are never overwritten: specify another directory with --dir",
                    path.display()
                )));
            }
        }

        Ok(())
    }

    /// Writes all files, and returns the ID of the new cluster.
    fn write(&self) -> Result<Uuid, Failure> {
        let authority = CertificateAuthority::new(1, self.constraints.clone())?;
        let password = network::random_hex();
        let cluster_id = new_cluster_id()?;
        let state = ClusterState {
            version: FORMAT_VERSION,
            cluster_id: cluster_id.to_string(),
            admin: self.admin.to_owned(),
            replicas: self.nodes.len().min(3),
            ports: self.ports.clone(),
            nodes: self.nodes.clone(),
            ca: authority.certificate.clone(),
            rotation: Rotation::None,
        };

        create_private_dir(self.dir)?;
        write_secret(&self.dir.join(CA_KEY_FILE), &authority.private_key_pem())?;
        write_world_readable(&self.dir.join(CA_CERT_FILE), &state.trusted_pem())?;
        write_world_readable(&self.dir.join(STATE_FILE), &state.to_json())?;

        let bootstrap = addresses(&self.nodes, Port::Internal);
        write_world_readable(&self.dir.join(BOOTSTRAP_FILE), &format!("{bootstrap}\n"))?;
        self.write_admin_files(state.trusted_pem(), &password)?;

        let mut configs = Vec::new();
        for node in &self.nodes {
            write_node_dir(self.dir, node, &state, &authority)?;
            configs.push(write_initial_config(self.dir, node, &state)?);
        }

        format_cluster(&configs, cluster_id, self.admin, &password)?;
        Ok(cluster_id)
    }

    fn write_admin_files(&self, ca_pem: String, password: &str) -> Result<(), Failure> {
        let registries: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("https://{}", node.address(Port::SchemaRegistry)))
            .collect();
        let clients = ClientSettings {
            bootstrap: addresses(&self.nodes, Port::Client),
            uses_tls: true,
            ca_pem: Some(ca_pem),
            verifies_hostname: true,
            postgres: self
                .ports
                .contains(&Port::Postgres)
                .then(|| addresses(&self.nodes, Port::Postgres)),
            schema_registry: self
                .ports
                .contains(&Port::SchemaRegistry)
                .then(|| registries.join(",")),
        };

        clients.write(
            &self.admin_dir(),
            self.admin,
            password,
            &[ScramHash::Sha256, ScramHash::Sha512],
        )
    }

    fn to_json(&self, cluster_id: Uuid) -> Value {
        let nodes: Vec<Value> = self
            .nodes
            .iter()
            .map(|node| self.node_to_json(node))
            .collect();

        json!({
            "cluster_id": cluster_id.to_string(),
            "nodes": nodes,
            "admin": self.admin,
            "client_files": self.admin_dir(),
        })
    }

    fn node_to_json(&self, node: &Node) -> Value {
        let mut value = json!({
            "id": node.id, "config": self.config_path(node), "address": node.address(Port::Client),
        });

        for service in self.services() {
            value[service.key] = json!(format!("{}{}", service.scheme, node.address(service.port)));
        }
        value
    }

    /// Returns the lines that tell the operator how to start and use the new cluster.
    fn next_steps(&self, cluster_id: Uuid) -> Vec<String> {
        let admin = self.admin;
        let admin_dir = self.admin_dir();

        let mut lines = vec![format!(
            "Created cluster {cluster_id} in {}.\n",
            self.dir.display()
        )];
        lines.extend(self.start_instructions());

        lines.extend([
            format!("\nConnect as {admin}, and create more users:"),
            format!(
                "  export THALWEG_COMMAND_CONFIG={}",
                shell_quote(&admin_dir.join(JAVA_FILE).to_string_lossy())
            ),
            "  thalweg cluster health --wait".to_owned(),
            format!(
                "  thalweg user create alice --client-files {}",
                shell_quote(&admin_dir.with_file_name("alice").to_string_lossy())
            ),
        ]);
        lines.extend(self.service_instructions());

        lines.push(format!(
            "\nThe CA can sign for nodes in {}. To allow other hosts, start over with --domain or --ip-range.",
            self.constraints
        ));

        let key = self.dir.join(CA_KEY_FILE);
        lines.push(format!(
            "Do not store {} on the nodes: it can sign a certificate for any user.",
            key.display()
        ));
        lines
    }

    fn start_instructions(&self) -> Vec<String> {
        let is_local = self.nodes.iter().all(Node::is_loopback);
        let heading = if is_local {
            "Start each node:"
        } else {
            "Move each node's directory to its machine, and start the node there:"
        };

        let mut lines = vec![heading.to_owned()];
        for node in &self.nodes {
            let config = if is_local {
                shell_quote(&self.config_path(node).to_string_lossy())
            } else {
                format!("{}/server.properties  # {}", node.name(), node.host)
            };
            lines.push(format!("  thalweg server --config {config}"));
        }
        lines
    }

    /// Lists the first node's services. Returns no lines if none are enabled.
    fn service_instructions(&self) -> Vec<String> {
        let Some(node) = self.nodes.first() else {
            return Vec::new();
        };
        if self.services().next().is_none() {
            return Vec::new();
        }

        let admin = self.admin;
        let password = self.admin_dir().join(PASSWORD_FILE);
        let mut lines = vec![format!(
            "\nLog in to the services as {admin}, with the password in {}:",
            password.display()
        )];

        for service in self.services() {
            let address = node.address(service.port);
            lines.push(format!(
                "  {:<16} {}{address}",
                service.title, service.scheme
            ));
        }
        lines
    }
}
