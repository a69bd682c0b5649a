//! The consumers of an application that is deployed again and again. The `consumer-model` crate has their behavior.
//!
//! No deployment starts until every subscribed partition has exactly one owner, and a run does not end until then. Two
//! owners are tolerated in between, because a fault can make the coordinator expel a consumer that still runs.

use super::{Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response};
use consumer_model::{Action, Deployment, POD_COUNT, Request, Response, Topic, Topics};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::sync_group_request::SyncGroupRequest;
use std::cell::RefCell;
use std::rc::Rc;
use types::{ErrorCode, SeededRng};

const GROUP: &str = "fleet";

/// One pod of the deployment, with its own connection.
pub(crate) struct SimDeployedConsumer {
    pod: usize,
    /// Shared by all pods. The first that acts creates it, because the topics must exist by then.
    deployment: Rc<RefCell<Option<Deployment>>>,
    rng: SeededRng,
    in_flight: InFlightRequests<Box<Request>>,
}

impl SimDeployedConsumer {
    pub(crate) fn for_all_pods(rng: SeededRng) -> impl Iterator<Item = SimDeployedConsumer> {
        let deployment = Rc::default();
        (0..POD_COUNT).map(move |pod| SimDeployedConsumer {
            pod,
            deployment: Rc::clone(&deployment),
            rng: rng.clone(),
            in_flight: InFlightRequests::new(format!("pod-{pod}")),
        })
    }

    fn next_action(&self, cx: &mut SimClientContext<'_>) -> Option<Action> {
        let mut deployment = self.deployment.borrow_mut();
        if deployment.is_none() {
            *deployment = Some(Deployment::new(GROUP, static_topics(cx)?, self.rng.clone()));
        }
        let deployment = deployment.as_mut()?;

        for name in STATIC_TOPICS {
            deployment.set_partition_count(name, cx.model.topics.get(name)?.partitions);
        }
        if !cx.is_run_ending {
            deployment.change(cx.now);
            cx.model.event_counts.deployments = deployment.finished_rounds();
        }

        deployment.poll(self.pod, cx.now)
    }

    fn send(&mut self, cx: &mut SimClientContext<'_>, version: i16, request: Box<Request>) {
        let context = request.clone();
        match *request {
            Request::Join(request) => self.in_flight.send(cx, version, &request, context),
            Request::Sync(request) => self.in_flight.send(cx, version, &request, context),
            Request::Heartbeat(request) => self.in_flight.send(cx, version, &request, context),
            Request::Leave(request) => self.in_flight.send(cx, version, &request, context),
            Request::ConsumerHeartbeat(request) => {
                self.in_flight.send(cx, version, &request, context)
            }
        }
    }
}

impl Client for SimDeployedConsumer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect {
            return;
        }

        match self.next_action(cx) {
            Some(Action::Send(version, request)) => self.send(cx, version, request),
            Some(Action::Disconnect) => cx.should_disconnect = true,
            None => {}
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let mut deployment = self.deployment.borrow_mut();
        let (Some(deployment), Some((version, request))) =
            (&mut *deployment, self.in_flight.pop_oldest())
        else {
            return;
        };
        let response = match decode(&request, frame, version) {
            Ok(response) => response,
            Err(reason) => return cx.model.record_violation(reason),
        };

        match deployment.on_response(self.pod, cx.now, &response) {
            // A killed process, or a late request of an earlier one, may hold the pod's instance ID.
            Ok(()) | Err(ErrorCode::UnreleasedInstanceId | ErrorCode::FencedInstanceId) => {}
            Err(code) => cx.model.record_violation(format!(
                "pod {} of {GROUP} has exited with {code:?} after {request:?}",
                self.pod
            )),
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.in_flight.drain());
        if let Some(deployment) = &mut *self.deployment.borrow_mut() {
            deployment.on_disconnect(self.pod, cx.now);
        }
    }

    fn pending_work(&self) -> Option<String> {
        let reason = self.deployment.borrow().as_ref()?.unsettled_reason()?;
        Some(format!("in group {GROUP}, {reason}"))
    }
}

fn static_topics(cx: &SimClientContext<'_>) -> Option<Topics> {
    let mut topics = Topics::new();
    for name in STATIC_TOPICS {
        let topic = cx.model.topics.get(name)?;
        topics.insert(
            name.to_owned(),
            Topic {
                id: topic.id,
                partitions: topic.partitions,
            },
        );
    }
    Some(topics)
}

fn decode<'a>(request: &Request, frame: &'a [u8], version: i16) -> Result<Response<'a>, String> {
    Ok(match request {
        Request::Join(_) => {
            Response::Join(decode_response::<JoinGroupRequest<'_>>(frame, version)?)
        }
        Request::Sync(_) => {
            Response::Sync(decode_response::<SyncGroupRequest<'_>>(frame, version)?)
        }
        Request::Heartbeat(_) => {
            Response::Code(decode_response::<HeartbeatRequest<'_>>(frame, version)?.error_code)
        }
        Request::Leave(_) => {
            Response::Code(decode_response::<LeaveGroupRequest<'_>>(frame, version)?.error_code)
        }
        Request::ConsumerHeartbeat(_) => Response::ConsumerHeartbeat(decode_response::<
            ConsumerGroupHeartbeatRequest<'_>,
        >(frame, version)?),
    })
}
