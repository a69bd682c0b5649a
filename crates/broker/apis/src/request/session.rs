//! One connection as the node remembers it, and the things that all connections of an event loop share.

use crate::request::answer::ReplyTo;
use crate::request::authorization::Authorization;
use crate::request::caller::{Caller, Identity, Principal, Proof};
use crate::request::login::Login;
use crate::request::throttle::Throttle;
use coordinator_runtime::Coordinators;
use network::{ProtocolError, Timers};
use partition::partition::Partition;
use protocol::ApiKey;
use record::Scratch;
use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use types::Monotonic;

/// The things that the connections of one event loop share.
pub struct LoopShared {
    scratch: RefCell<Scratch>,
    timers: Timers,
    rights: Arc<Authorization>,
    pub(super) throttle: Arc<Throttle>,
    /// The address of the partition that was last produced to. It is only compared.
    last_produced: Cell<usize>,
}

impl fmt::Debug for LoopShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopShared").finish_non_exhaustive()
    }
}

impl LoopShared {
    pub(crate) fn new(rights: Arc<Authorization>, throttle: Arc<Throttle>) -> Self {
        Self { scratch: RefCell::default(), timers: Timers::default(), rights, throttle, last_produced: Cell::new(0) }
    }

    /// The rights of all callers.
    pub fn rights(&self) -> &Arc<Authorization> {
        &self.rights
    }

    /// The loop's buffers for validation.
    pub(crate) fn scratch(&self) -> RefMut<'_, Scratch> {
        self.scratch.borrow_mut()
    }

    /// Notes that a batch goes to `partition`, and says whether the loop's last one did too.
    pub(crate) fn produces_again(&self, partition: &Arc<Partition>) -> bool {
        let address = Arc::as_ptr(partition).addr();
        self.last_produced.replace(address) == address
    }

    /// For requests that wait.
    pub(crate) fn timers(&self) -> &Timers {
        &self.timers
    }
}

/// One connection.
#[derive(Debug)]
pub struct Session {
    identity: Arc<Identity>,
    /// Where the listener asks for one.
    login: Option<Box<Login>>,
    /// Why it is not served at all: its certificate names nobody.
    refusal: Option<Box<str>>,
    /// The share groups' members that fetch on it.
    shares: Option<Box<coordinator_runtime::shares::Connection>>,
    of_loop: Rc<LoopShared>,
}

impl Session {
    pub(crate) fn new(
        listener: Arc<str>,
        is_controller_listener: bool,
        remote: IpAddr,
        of_loop: Rc<LoopShared>,
    ) -> Self {
        let identity = Identity {
            principal: Principal::ANONYMOUS,
            proof: Proof::None,
            client_id: String::new(),
            host: format!("/{remote}"),
            address: remote.to_canonical(),
            listener,
            is_controller_listener,
        };
        Self { identity: Arc::new(identity), login: None, refusal: None, shares: None, of_loop }
    }

    /// Asks for a login before anything else is served.
    pub(crate) fn require_login(&mut self) {
        self.login = Some(Box::default());
    }

    /// The login of the connection, if its listener asks for one.
    pub(crate) fn login(&mut self) -> Option<&mut Login> {
        self.login.as_deref_mut()
    }

    /// Serves nothing, for this reason.
    pub(crate) fn refuse(&mut self, why: String) {
        self.refusal = Some(why.into_boxed_str());
    }

    /// Takes the connection's requests as this user's from now on.
    pub(crate) fn become_user(&mut self, principal: Principal, proof: Proof) {
        let identity = Arc::make_mut(&mut self.identity);
        (identity.principal, identity.proof) = (principal, proof);
    }

    /// Authorizes all further requests as `principal` at `address`. Such a connection cannot create delegation tokens.
    pub(crate) fn act_for(&mut self, principal: Principal, address: IpAddr) {
        self.become_user(principal, Proof::Token);
        let identity = Arc::make_mut(&mut self.identity);
        (identity.address, identity.host) = (address.to_canonical(), format!("/{}", address.to_canonical()));
    }

    /// Whether it may still be anybody.
    pub(crate) fn is_stranger(&self) -> bool {
        self.login.as_ref().is_some_and(|login| !login.is_done())
    }

    /// Whether a request may be answered now.
    ///
    /// # Errors
    /// Why the connection ends instead.
    pub(crate) fn admit(&self, key: ApiKey, now: Monotonic) -> Result<(), ProtocolError> {
        match (&self.refusal, &self.login) {
            (Some(why), _) => Err(why.to_string().into()),
            (None, Some(login)) => login.admit(key, now),
            (None, None) => Ok(()),
        }
    }

    /// The share groups' members that fetch on this connection.
    pub fn shares(&mut self, coordinators: &Arc<Coordinators>) -> &mut coordinator_runtime::shares::Connection {
        self.shares.get_or_insert_with(|| Box::new(coordinator_runtime::shares::Connection::new(coordinators)))
    }

    /// Whether the connection came in on a controller's listener.
    pub(crate) fn is_on_controller_listener(&self) -> bool {
        self.identity.is_controller_listener
    }

    /// The caller of the last request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// The caller of a request with this client id. Clients send the same id with each, so it is copied only when it
    /// changes.
    pub(crate) fn caller(&mut self, client_id: Option<&str>, to: ReplyTo) -> Caller {
        let client_id = client_id.unwrap_or_default();
        if self.identity.client_id != client_id {
            client_id.clone_into(&mut Arc::make_mut(&mut self.identity).client_id);
        }
        Caller::new(Arc::clone(&self.identity), to, Rc::clone(&self.of_loop))
    }
}

#[cfg(test)]
mod tests {
    use super::ApiKey;
    use super::Session;
    use crate::Arc;
    use crate::Throttle;
    use crate::request::answer::ReplyTo;
    use crate::request::session::LoopShared;
    use std::rc::Rc;

    #[test]
    fn a_caller_keeps_the_client_id_of_its_own_request() {
        let to = ReplyTo { key: ApiKey::Fetch, version: 11, correlation_id: 7 };
        let file = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092\nlog.dirs=/d\n";
        let config = config::NodeConfig::from_properties(&config::Properties::parse(file)).expect("valid").config;
        let shared = LoopShared::new(Arc::default(), Arc::new(Throttle::new(&config)));
        let mut session = Session::new("PLAINTEXT".into(), false, [127, 0, 0, 1].into(), Rc::new(shared));
        let (first, second) = (session.caller(Some("one"), to), session.caller(None, to));
        assert_eq!(first.to_string(), "User:ANONYMOUS (one at 127.0.0.1)");
        assert_eq!(second.to_string(), "User:ANONYMOUS (a client at 127.0.0.1)");
    }
}
