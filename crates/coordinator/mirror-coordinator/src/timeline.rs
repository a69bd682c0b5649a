//! The order of a sample's requests, as far as the coordinator can prove it without a clock.
//!
//! The source handles a request at some moment between its sending and its response. One request is therefore known to
//! be earlier than another only if its response arrived before the other was sent. Over a long link the requests
//! overlap, so that they observe the source more often than once in a round trip.

/// A position in the order of the coordinator's own sends and receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tick(pub u32);

/// When the first request of a round was sent, and when its last response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestSpan {
    /// Before the first request.
    pub sent: Tick,
    /// After the last response.
    pub received: Tick,
}

/// A transaction that its coordinator has reported in state Ongoing (KIP-664), once or several times.
///
/// With a single report, `lasted_past` is earlier than `began_before`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OngoingTransaction {
    /// The transaction's producer.
    pub producer_id: i64,
    /// When the first report arrived. The producer's earlier transactions had all their markers by then.
    pub began_before: Tick,
    /// When the last report was requested. The transaction had no marker yet.
    pub lasted_past: Tick,
}

/// The rounds of a sample, and the transactions that were ongoing meanwhile.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// The rounds, in the order in which they were sent.
    pub rounds: Vec<RequestSpan>,
    /// All reports were requested after the sample's group offsets had been read. A source may report only some
    /// transactions, or none.
    pub ongoing: Vec<OngoingTransaction>,
}

impl Timeline {
    /// Returns the timeline without its first round.
    pub(crate) fn without_first_round(&self) -> Timeline {
        Timeline {
            rounds: self.rounds[1..].to_vec(),
            ongoing: self.ongoing.clone(),
        }
    }

    /// Returns the first round that started after `tick`.
    pub(crate) fn first_round_after(&self, tick: Tick) -> Option<usize> {
        self.rounds.iter().position(|round| round.sent > tick)
    }

    /// Returns the last round that, with all its predecessors, was complete before `tick`.
    pub(crate) fn last_round_before(&self, tick: Tick) -> Option<usize> {
        let complete = self.rounds.iter().take_while(|round| round.received < tick);

        complete.count().checked_sub(1)
    }

    /// Returns the first round that is known to be later than `round` in every partition.
    pub(crate) fn successor(&self, round: usize) -> Option<usize> {
        let received = self.rounds[..=round]
            .iter()
            .map(|span| span.received)
            .max()?;

        self.first_round_after(received)
    }

    /// Returns the last round that is known to be earlier than `round` in every partition.
    pub(crate) fn predecessor(&self, round: usize) -> Option<usize> {
        self.last_round_before(self.rounds[round].sent)
    }
}
