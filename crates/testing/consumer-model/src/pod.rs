//! A pod runs one consumer process at a time, and starts another when that exits.

use crate::classic::ClassicConsumer;
use crate::config::{Config, Partitions, Protocol, Topics};
use crate::messages::{Action, Request, Response};
use crate::modern::ModernConsumer;
use types::{ErrorCode, MonotonicTime, SeededRng};

const HEARTBEAT_INTERVAL_MS: u64 = 400;
/// The longest pause between the requests of a rebalance.
const THINK_MS: u64 = 100;
/// The longest time between a process's exit and the next one's start.
const RESTART_MS: u64 = 600;

/// How a deployment ends a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The consumer is closed once its request is answered.
    Close,
    Kill,
}

#[derive(Debug)]
enum Process {
    None,
    Classic(Box<ClassicConsumer>),
    Modern(ModernConsumer),
}

#[derive(Debug)]
pub(crate) struct Pod {
    config: Config,
    process: Process,
    /// The config of the next process, and how the current one ends.
    rollout: Option<(Config, Stop)>,
    has_request: bool,
    idle_until: MonotonicTime,
}

impl Pod {
    pub(crate) fn new(config: Config) -> Pod {
        Pod {
            config,
            process: Process::None,
            rollout: None,
            has_request: false,
            idle_until: MonotonicTime(0),
        }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the partitions that the pod consumes.
    pub(crate) fn owned(&self) -> Option<&Partitions> {
        match &self.process {
            Process::None => None,
            Process::Classic(consumer) => Some(&consumer.owned),
            Process::Modern(consumer) => Some(&consumer.owned),
        }
    }

    /// Returns whether the pod runs its latest config, and has nothing to do but send heartbeats.
    pub(crate) fn is_stable(&self) -> bool {
        self.rollout.is_none()
            && match &self.process {
                Process::None => false,
                Process::Classic(consumer) => consumer.is_stable(),
                Process::Modern(consumer) => consumer.is_stable(),
            }
    }

    pub(crate) fn roll_out(&mut self, config: Config, stop: Stop) {
        self.rollout = Some((config, stop));
    }

    /// Changes the subscription of the running process, unless it waits for a response.
    pub(crate) fn resubscribe(&mut self, topics: &Topics, rng: &mut SeededRng) {
        if self.has_request {
            return;
        }

        self.config.resubscribe(topics, rng);
        match &mut self.process {
            Process::None => {}
            Process::Classic(consumer) => consumer.rejoin(),
            Process::Modern(consumer) => consumer.report_again(),
        }
    }

    pub(crate) fn poll(
        &mut self,
        now: MonotonicTime,
        topics: &Topics,
        rng: &mut SeededRng,
    ) -> Option<Action> {
        let has_request = self.has_request;
        let rollout = self
            .rollout
            .take_if(|(_, stop)| *stop == Stop::Kill || !has_request);
        if let Some((config, stop)) = rollout {
            return self.replace_process(config, stop, now, rng);
        }
        if self.has_request || now < self.idle_until {
            return None;
        }

        let (version, request) = match &mut self.process {
            Process::Classic(consumer) => consumer.next_request(&self.config, topics),
            Process::Modern(consumer) => consumer.next_request(&self.config, topics, rng),
            Process::None => {
                self.process = match self.config.protocol {
                    Protocol::Consumer => Process::Modern(ModernConsumer::new(rng)),
                    Protocol::Eager | Protocol::Cooperative | Protocol::Librdkafka => {
                        Process::Classic(Box::default())
                    }
                };
                return None;
            }
        };
        Some(self.send(version, request))
    }

    /// Handles the response to the pod's request. Fails if the error ends the process, which then starts again.
    pub(crate) fn on_response(
        &mut self,
        now: MonotonicTime,
        topics: &Topics,
        response: &Response<'_>,
        rng: &mut SeededRng,
    ) -> Result<(), ErrorCode> {
        assert!(self.has_request, "{self:?} did not expect {response:?}");
        self.has_request = false;

        let handled = match &mut self.process {
            // The previous process has left the group.
            Process::None => return Ok(()),
            Process::Classic(consumer) => consumer.on_response(&self.config, topics, response),
            Process::Modern(consumer) => consumer.on_response(topics, response),
        };

        if handled.is_err() {
            self.process = Process::None;
            self.pause(now, RESTART_MS, rng);
        } else if self.is_stable() {
            self.pause(now, HEARTBEAT_INTERVAL_MS, rng);
        } else {
            self.pause(now, THINK_MS, rng);
        }
        handled
    }

    pub(crate) fn on_disconnect(&mut self, now: MonotonicTime, rng: &mut SeededRng) {
        self.has_request = false;
        if let Process::Modern(consumer) = &mut self.process {
            consumer.report_again();
        }
        self.pause(now, THINK_MS, rng);
    }

    fn replace_process(
        &mut self,
        config: Config,
        stop: Stop,
        now: MonotonicTime,
        rng: &mut SeededRng,
    ) -> Option<Action> {
        let leave = match (stop, &self.process) {
            (Stop::Kill, _) | (_, Process::None) => None,
            (Stop::Close, Process::Classic(consumer)) => consumer.leave_request(&self.config),
            (Stop::Close, Process::Modern(consumer)) => Some(consumer.leave_request(&self.config)),
        };

        self.process = Process::None;
        self.config = config;
        self.pause(now, RESTART_MS, rng);

        match leave {
            Some((version, request)) => Some(self.send(version, request)),
            None => std::mem::take(&mut self.has_request).then_some(Action::Disconnect),
        }
    }

    fn send(&mut self, version: i16, request: Request) -> Action {
        self.has_request = true;
        Action::Send(version, Box::new(request))
    }

    fn pause(&mut self, now: MonotonicTime, max_ms: u64, rng: &mut SeededRng) {
        self.idle_until = now.plus_millis(rng.below(max_ms).cast_signed());
    }
}
