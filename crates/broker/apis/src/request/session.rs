//! Per-connection state, and the state shared by all connections of an event loop.

use crate::request::answer::ReplyTo;
use crate::request::authorization::Authorization;
use crate::request::caller::{AuthenticationMethod, Caller, Identity, Principal};
use crate::request::login::SaslSessionState;
use crate::request::throttle::Throttle;
use coordinator_runtime::Coordinators;
use network::{ProtocolError, TimerPool};
use partition::partition::Partition;
use protocol::ApiKey;
use record::Scratch;
use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use types::Monotonic;

/// State shared by the connections of one event loop.
pub struct LoopShared {
    scratch: RefCell<Scratch>,
    timers: TimerPool,
    rights: Arc<Authorization>,
    pub(super) throttle: Arc<Throttle>,
    /// The memory address of the partition last produced to. Used only for comparison.
    last_produced: Cell<usize>,
}

impl fmt::Debug for LoopShared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoopShared").finish_non_exhaustive()
    }
}

impl LoopShared {
    pub(crate) fn new(rights: Arc<Authorization>, throttle: Arc<Throttle>) -> Self {
        Self {
            scratch: RefCell::default(),
            timers: TimerPool::default(),
            rights,
            throttle,
            last_produced: Cell::new(0),
        }
    }

    /// Returns the authorizer for all callers.
    pub fn rights(&self) -> &Arc<Authorization> {
        &self.rights
    }

    /// Returns the event loop's scratch buffers for record validation.
    pub(crate) fn scratch(&self) -> RefMut<'_, Scratch> {
        self.scratch.borrow_mut()
    }

    /// Records a produce to `partition` and returns whether the event loop's previous produce went to it too.
    pub(crate) fn produces_again(&self, partition: &Arc<Partition>) -> bool {
        let address = Arc::as_ptr(partition).addr();
        self.last_produced.replace(address) == address
    }

    /// Returns the event loop's timers for delayed requests.
    pub(crate) fn timers(&self) -> &TimerPool {
        &self.timers
    }
}

/// The state of one connection.
#[derive(Debug)]
pub struct Session {
    identity: Arc<Identity>,
    /// The SASL state, if the listener requires authentication.
    login: Option<Box<SaslSessionState>>,
    /// The reason to reject every request: the client certificate maps to no principal.
    refusal: Option<Box<str>>,
    /// The share group members that fetch on this connection.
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
            proof: AuthenticationMethod::None,
            client_id: String::new(),
            host: format!("/{remote}"),
            address: remote.to_canonical(),
            listener,
            is_controller_listener,
        };
        Self { identity: Arc::new(identity), login: None, refusal: None, shares: None, of_loop }
    }

    /// Requires authentication before any other request is served.
    pub(crate) fn require_login(&mut self) {
        self.login = Some(Box::default());
    }

    /// Returns the SASL state, if the listener requires authentication.
    pub(crate) fn login(&mut self) -> Option<&mut SaslSessionState> {
        self.login.as_deref_mut()
    }

    /// Rejects all requests with the given reason.
    pub(crate) fn refuse(&mut self, why: String) {
        self.refusal = Some(why.into_boxed_str());
    }

    /// Attributes all further requests on the connection to `principal`.
    pub(crate) fn become_user(&mut self, principal: Principal, proof: AuthenticationMethod) {
        let identity = Arc::make_mut(&mut self.identity);
        (identity.principal, identity.proof) = (principal, proof);
    }

    /// Authorizes all further requests as `principal` at `address`. Such a connection cannot create delegation tokens.
    pub(crate) fn act_for(&mut self, principal: Principal, address: IpAddr) {
        self.become_user(principal, AuthenticationMethod::Token);
        let identity = Arc::make_mut(&mut self.identity);
        (identity.address, identity.host) = (address.to_canonical(), format!("/{}", address.to_canonical()));
    }

    /// Returns whether the connection still has to authenticate.
    pub(crate) fn is_stranger(&self) -> bool {
        self.login.as_ref().is_some_and(|login| !login.is_done())
    }

    /// Checks whether a request may be served now.
    ///
    /// # Errors
    /// Returns the reason to close the connection instead.
    pub(crate) fn admit(&self, key: ApiKey, now: Monotonic) -> Result<(), ProtocolError> {
        match (&self.refusal, &self.login) {
            (Some(why), _) => Err(why.to_string().into()),
            (None, Some(login)) => login.admit(key, now),
            (None, None) => Ok(()),
        }
    }

    /// Returns the share group members that fetch on this connection.
    pub fn shares(&mut self, coordinators: &Arc<Coordinators>) -> &mut coordinator_runtime::shares::Connection {
        self.shares.get_or_insert_with(|| Box::new(coordinator_runtime::shares::Connection::new(coordinators)))
    }

    /// Returns whether the connection was accepted by a controller listener.
    pub(crate) fn is_on_controller_listener(&self) -> bool {
        self.identity.is_controller_listener
    }

    /// Returns the identity used for the last request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns the caller for a request with this client ID. Clients send the same ID with every request, so it is
    /// copied only when it changes.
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
    fn caller_keeps_client_id_of_its_own_request() {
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
