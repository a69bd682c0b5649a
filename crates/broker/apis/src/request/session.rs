//! Per-connection state, and the state shared by all connections of an event loop.

use crate::request::authorization::Authorization;
use crate::request::caller::Caller;
use crate::request::identity::{AuthenticationMethod, Identity, Principal, PrincipalAndHost};
use crate::request::last_fetch::{LastFetch, LastFetchSlot, RememberedPartitions};
use crate::request::open_logins::OpenLogin;
use crate::request::reply_to::ReplyTo;
use crate::request::sasl_state::{SaslSessionState, VerifiedLogin};
use crate::request::throttle::ClientQuotaManager;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::ConnectionShareSessions;
use network::{ProtocolError, TimerPool};
use partition::partition::{Partition, StreamSource};
use protocol::ApiKey;
use record::CompressionScratch;
use replication::{FetchContext, PartitionKey, PartitionRequest};
use std::cell::{Cell, RefCell, RefMut};
use std::fmt;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use types::MonotonicTime;

/// State shared by the connections of one event loop.
pub struct EventLoopState {
    validation_buffers: RefCell<CompressionScratch>,
    timers: TimerPool,
    authorization: Arc<Authorization>,
    pub(super) throttle: Arc<ClientQuotaManager>,
    /// The memory address of the partition that this event loop last produced to. It is only compared with other
    /// addresses and is never dereferenced.
    last_produced_partition_ptr: Cell<usize>,
    remembered_partitions: RememberedPartitions,
}

impl fmt::Debug for EventLoopState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventLoopState").finish_non_exhaustive()
    }
}

impl EventLoopState {
    pub(crate) fn new(
        authorization: Arc<Authorization>,
        throttle: Arc<ClientQuotaManager>,
    ) -> Self {
        Self {
            validation_buffers: RefCell::default(),
            timers: TimerPool::default(),
            authorization,
            throttle,
            last_produced_partition_ptr: Cell::new(0),
            remembered_partitions: RememberedPartitions::default(),
        }
    }

    /// Returns the authorizer for all callers.
    pub fn authorization(&self) -> &Arc<Authorization> {
        &self.authorization
    }

    /// Returns the event loop's scratch buffers for record validation.
    pub(crate) fn validation_buffers(&self) -> RefMut<'_, CompressionScratch> {
        self.validation_buffers.borrow_mut()
    }

    /// Records a produce to `partition` and returns whether the event loop's previous produce went to it too.
    pub(crate) fn record_produce_target(&self, partition: &Arc<Partition>) -> bool {
        let address = Arc::as_ptr(partition).addr();
        self.last_produced_partition_ptr.replace(address) == address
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
    sasl: Option<Box<SaslSessionState>>,
    /// The SASL login, whose end closes the connection.
    login: Option<OpenLogin>,
    /// The impersonated user, whose deletion closes the connection.
    impersonation: Option<OpenLogin>,
    /// If set, every request on this connection is rejected with this reason. This happens when the client's
    /// certificate maps to no principal.
    rejection_reason: Option<Box<str>>,
    /// The share group members that fetch on this connection.
    share_members: Option<Box<ConnectionShareSessions>>,
    /// The last Fetch without a session. It was authorized for `identity`, so a new principal or address clears it.
    last_fetch: LastFetchSlot,
    /// The replication stream of the follower on this connection. Each of its pending requests has a reference too.
    stream: Option<Rc<RefCell<StreamSource>>>,
    event_loop_state: Rc<EventLoopState>,
}

impl Session {
    /// Creates the session of a new connection from `remote`, whose client is anonymous.
    pub(crate) fn new(
        listener: Arc<str>,
        is_controller_listener: bool,
        remote: IpAddr,
        event_loop_state: Rc<EventLoopState>,
    ) -> Self {
        let identity = Identity {
            principal: Principal::ANONYMOUS,
            auth_method: AuthenticationMethod::None,
            client_id: String::new(),
            host: format!("/{remote}"),
            address: remote.to_canonical(),
            listener,
            is_controller_listener,
            forwarded_attempt: None,
            impersonator: None,
        };

        Self {
            identity: Arc::new(identity),
            sasl: None,
            login: None,
            impersonation: None,
            rejection_reason: None,
            share_members: None,
            last_fetch: LastFetchSlot::default(),
            stream: None,
            event_loop_state,
        }
    }

    /// Requires authentication before any other request is served.
    pub(crate) fn require_authentication(&mut self) {
        self.sasl = Some(Box::default());
    }

    /// Returns the SASL state, if the listener requires authentication.
    pub(crate) fn sasl(&mut self) -> Option<&mut SaslSessionState> {
        self.sasl.as_deref_mut()
    }

    /// Rejects all requests with the given reason.
    pub(crate) fn reject_all(&mut self, reason: String) {
        self.rejection_reason = Some(reason.into_boxed_str());
    }

    /// Attributes all further requests on the connection to `principal`.
    pub(crate) fn set_principal(
        &mut self,
        principal: Principal,
        auth_method: AuthenticationMethod,
    ) {
        let identity = Arc::make_mut(&mut self.identity);
        identity.principal = principal;
        identity.auth_method = auth_method;

        self.last_fetch.clear();
    }

    /// Attributes all further requests on the connection to the user of a SASL login.
    pub(crate) fn apply_login(&mut self, login: VerifiedLogin) {
        if let Some(sasl) = self.sasl() {
            sasl.user = Some(login.user.clone());
            sasl.reauth_deadline = login.reauth_deadline;
        }
        self.login = login.open_login;

        // Re-authentication extends the impersonator's login, and must not give the connection its permissions back.
        if self.identity.impersonator.is_none() {
            self.set_principal(Principal::user(login.user), login.method);
        }
    }

    /// Attributes all further requests on this connection to `user`, for ACLs and quotas. The connection can then no
    /// longer create delegation tokens.
    pub(crate) fn impersonate(&mut self, user: PrincipalAndHost, open_login: OpenLogin) {
        assert!(
            self.identity.impersonator.is_none(),
            "{} is impersonated twice",
            self.identity
        );

        let impersonator = self.identity.principal_and_host();
        self.set_principal(user.principal, AuthenticationMethod::Token);

        let identity = Arc::make_mut(&mut self.identity);
        identity.address = user.host;
        identity.host = format!("/{}", user.host);
        identity.impersonator = Some(Box::new(impersonator));

        self.impersonation = Some(open_login);
    }

    /// Takes note of a request that only nodes send, so that the connections of the caller's user are never closed.
    /// A client gains nothing by posing as a node: with `ClusterAction`, it could create another user instead.
    #[inline]
    pub(crate) fn on_node_request(&mut self, caller: &Caller) {
        if let Some(login) = &mut self.login
            && login.may_be_unknown_node()
            && caller.is_authorized(Operation::ClusterAction, Resource::CLUSTER)
        {
            login.mark_as_node();
        }
    }

    /// Takes note of an authorized request to change credentials, which may be the connection's own.
    pub(crate) fn on_credentials_change(&self, now: MonotonicTime) {
        for login in self.login.iter().chain(&self.impersonation) {
            login.on_credentials_change(now);
        }
    }

    /// Returns whether the connection still has to authenticate.
    pub(crate) fn needs_authentication(&self) -> bool {
        self.sasl
            .as_ref()
            .is_some_and(|login| !login.is_authenticated())
    }

    /// Checks whether a request may be served now.
    ///
    /// # Errors
    /// Returns the reason to close the connection instead.
    pub(crate) fn check_request_allowed(
        &self,
        key: ApiKey,
        now: MonotonicTime,
    ) -> Result<(), ProtocolError> {
        if let Some(reason) = &self.rejection_reason {
            return Err(reason.to_string().into());
        }

        match &self.sasl {
            Some(sasl) => sasl.check_request_allowed(key, now),
            None => Ok(()),
        }
    }

    /// Returns the share group members that fetch on this connection.
    pub fn share_members(
        &mut self,
        coordinators: &Arc<Coordinators>,
    ) -> &mut ConnectionShareSessions {
        self.share_members
            .get_or_insert_with(|| Box::new(ConnectionShareSessions::new(coordinators)))
    }

    /// Remembers a Fetch without a session. See [`LastFetchSlot::remember`].
    pub(crate) fn remember_fetch(
        &mut self,
        version: i16,
        context: FetchContext,
        requested: &[(PartitionKey, PartitionRequest)],
    ) -> Option<Rc<LastFetch>> {
        let total = &self.event_loop_state.remembered_partitions;
        self.last_fetch.remember(total, version, context, requested)
    }

    /// Returns the connection's replication stream, if it has one.
    pub(crate) fn stream(&self) -> Option<Rc<RefCell<StreamSource>>> {
        self.stream.clone()
    }

    /// Ends the connection's replication stream, and starts `next` if there is one.
    pub(crate) fn replace_stream(&mut self, next: Option<StreamSource>) {
        let next = next.map(|source| Rc::new(RefCell::new(source)));

        if let Some(previous) = std::mem::replace(&mut self.stream, next) {
            previous.borrow_mut().close();
        }
    }

    /// Returns whether the connection was accepted by a controller listener.
    pub(crate) fn is_on_controller_listener(&self) -> bool {
        self.identity.is_controller_listener
    }

    /// Returns the identity used for the last request.
    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns the caller for a request with this client ID. Clients normally send the same client ID with every
    /// request, so the ID is copied only when it changes.
    pub(crate) fn caller_for_request(&mut self, client_id: Option<&str>, to: ReplyTo) -> Caller {
        let client_id = client_id.unwrap_or_default();
        if self.identity.client_id != client_id {
            client_id.clone_into(&mut Arc::make_mut(&mut self.identity).client_id);
        }

        Caller::new(
            Arc::clone(&self.identity),
            to,
            Rc::clone(&self.event_loop_state),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::ApiKey;
    use super::Session;
    use crate::Arc;
    use crate::ClientQuotaManager;
    use crate::request::reply_to::ReplyTo;
    use crate::request::session::EventLoopState;
    use std::rc::Rc;

    #[test]
    fn each_request_keeps_its_own_client_id_on_a_shared_connection() {
        let to = ReplyTo {
            key: ApiKey::Fetch,
            version: 11,
            correlation_id: 7,
        };
        let file = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092\nlog.dirs=/d\n";
        let config = config::NodeConfig::from_properties(&config::Properties::parse(file))
            .expect("valid")
            .config;
        let shared =
            EventLoopState::new(Arc::default(), Arc::new(ClientQuotaManager::new(&config)));
        let mut session = Session::new(
            "PLAINTEXT".into(),
            false,
            [127, 0, 0, 1].into(),
            Rc::new(shared),
        );
        let (first, second) = (
            session.caller_for_request(Some("one"), to),
            session.caller_for_request(None, to),
        );
        assert_eq!(first.to_string(), "User:ANONYMOUS (one at 127.0.0.1)");
        assert_eq!(second.to_string(), "User:ANONYMOUS (a client at 127.0.0.1)");
    }
}
