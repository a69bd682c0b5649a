//! The SQL of a node: its engine, and the two ways to ask it.

use super::beside::entrance;
use super::own_cluster;
use crate::output::Failure;
use auth::Accounts;
use authorizer::{Action, Operation, Principal, Resource};
use http_server::{Listener, Protection, Service};
use schema_registry::Anonymous;
use server::{Node, NodeUsers};
use sql_server::{Authorizer, Engine, User};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The engine with its listeners, which end first.
pub(super) struct Sql {
    _listeners: Vec<Service>,
    _engine: Engine,
}

/// The node's ACLs.
struct Acls(NodeUsers);

impl Authorizer for Acls {
    fn allows(&self, user: &User, operation: Operation, resource: Resource<'_>) -> bool {
        action(user, operation, resource).is_some_and(|action| self.0.allows(&action))
    }

    fn authorize(&self, user: &User, operation: Operation, resource: Resource<'_>) -> bool {
        action(user, operation, resource).is_some_and(|action| self.0.authorize("Sql", &action))
    }
}

fn action<'a>(user: &'a User, operation: Operation, resource: Resource<'a>) -> Option<Action<'a>> {
    Some(Action { principal: Principal::parse(&user.principal)?, host: user.host, operation, resource })
}

/// The folder of the engine's state, beside that of the topics: Kafka opens that only where nothing else is in it.
pub(super) fn folder(log_dir: &Path) -> PathBuf {
    let mut name = log_dir.file_name().unwrap_or_default().to_owned();
    name.push("-sql");
    log_dir.with_file_name(name)
}

impl Sql {
    /// Begins to run the queries of the node's cluster, and to answer at these addresses.
    pub(super) fn start(node: &Node, folder: &Path, rest: &str, postgres: Option<&str>) -> Result<Sql, Failure> {
        let entrance = entrance(node)?;
        let (has_users, tls) = (!matches!(entrance.anonymous, Anonymous::Trusted), entrance.tls.clone());
        let listener = entrance.listen(rest).map_err(Failure::said)?;
        let acls = node.for_users().are_judged.then(|| Arc::new(Acls(node.users())) as Arc<dyn Authorizer>);
        let engine = Engine::start(own_cluster(node)?, folder, acls)?;
        let entry = engine.entry();
        let serve = move |listener| sql_server::serve(listener, entry, entrance);
        let rest = Service::start("sql", listener, serve).map_err(Failure::said)?;
        tracing::info!(address = rest.url(), "SQL");
        let mut listeners = vec![rest];
        if let Some(address) = postgres {
            let users = has_users.then(|| Arc::new(node.users()) as Arc<dyn Accounts + Send + Sync>);
            let protection = Protection { users_log_in: has_users, hides_passwords: true, ..Protection::default() };
            let listener = Listener::open(address, &protection).map_err(Failure::said)?;
            let entry = engine.entry();
            let serve = async move |listener: Listener| {
                let client = schema_registry::connect(entry.cluster().clone(), "thalweg-postgres").await;
                sql_server::answer_postgres(listener.into_socket(), entry.session(client), users, tls).await
            };
            let postgres = Service::start("postgres", listener, serve).map_err(Failure::said)?;
            tracing::info!(address = %postgres.address(), "Postgres");
            listeners.push(postgres);
        }
        Ok(Sql { _listeners: listeners, _engine: engine })
    }
}
