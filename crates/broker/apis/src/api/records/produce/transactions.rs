//! The first batch that a transaction writes to a partition (KIP-890): its coordinator has to know of the partition, or
//! it would never be told that the transaction is over, and readers of committed records would wait for ever.

use super::{find, may_write};
use crate::api::transactions::membership::{Joining, is_moving, join};
use crate::broker::Broker;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::Transaction;
use partition_log::NewTransaction;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};
use protocol::wire::Records;
use record::BatchHeader;
use std::collections::BTreeMap;
use types::{ErrorCode, Refusal};

/// From this version on the leader adds the partition for the client.
const ADDS_SINCE: i16 = 12;
/// From this version on clients know TRANSACTION_ABORTABLE.
const ABORTABLE_SINCE: i16 = 11;

/// Where a batch stands in its request: topic and partition.
type Place = (usize, usize);

/// Outcomes for the batches with which transactions begin in a partition. A batch without an entry belongs to a
/// transaction that has written to its partition before, or to none.
pub(super) type Settled = BTreeMap<Place, Result<Option<NewTransaction>, Refusal>>;

/// A batch that the coordinator is asked about: its place in the request and its partition.
type Asked = (Place, (Box<str>, i32), NewTransaction);

/// The batches of a request with which transactions begin in their partitions.
#[derive(Default)]
pub(super) struct Beginning {
    id: String,
    /// The coordinator has to be asked about these.
    open: BTreeMap<Transaction, Vec<Asked>>,
    pub(super) settled: Settled,
}

impl Beginning {
    /// Looks at the batches of a request.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_AUTHORIZATION_FAILED when one is of a transaction and the request does not say whose, or the
    /// caller may not write to that: nothing of it is appended.
    pub(super) fn of(broker: &Broker, caller: &Caller, request: &ProduceRequest<'_>) -> Result<Beginning, Refusal> {
        let (mut beginning, mut is_authorized) = (Beginning::default(), false);
        for (at, topic) in request.topic_data.iter().enumerate() {
            for (index, data) in topic.partition_data.iter().enumerate() {
                let Some(header) = transactional(data) else { continue };
                let Some(id) = &request.transactional_id else {
                    let why = "a transactional batch came without its producer's transactional id";
                    return Err(Refusal::new(ErrorCode::TransactionalIdAuthorizationFailed, why));
                };
                if !is_authorized {
                    caller.check(Operation::Write, Resource::transactional_id(id))?;
                    is_authorized = true;
                }
                if may_write(broker, caller, topic).is_err() {
                    continue;
                }
                // Other faults of the batch are found when it is appended.
                let Ok(partition) = find(broker, caller, topic, data) else { continue };
                if broker.is_internal(&partition.tp.topic) {
                    continue;
                }
                let producer = (header.producer_id, header.producer_epoch);
                match partition.new_transaction(producer, caller.version() >= ADDS_SINCE) {
                    Ok(None) => {}
                    Ok(Some(new)) if must_ask(broker, caller) => {
                        id.as_ref().clone_into(&mut beginning.id);
                        let name = (Box::from(&*partition.tp.topic), partition.tp.partition.0);
                        beginning.open.entry(producer).or_default().push(((at, index), name, new));
                    }
                    Ok(Some(new)) => drop(beginning.settled.insert((at, index), Ok(Some(new)))),
                    Err(refusal) if refusal.code == ErrorCode::InvalidProducerEpoch => {
                        beginning.settled.insert((at, index), Err(refusal));
                    }
                    // Another node leads, which is told with that one's address.
                    Err(_) => {}
                }
            }
        }
        Ok(beginning)
    }

    /// Whether nobody has to be asked.
    pub(super) fn is_settled(&self) -> bool {
        self.open.is_empty()
    }

    /// Asks the coordinator about all that is open.
    pub(super) async fn ask(&mut self, broker: &Broker, caller: &Caller) {
        for (producer, batches) in std::mem::take(&mut self.open) {
            let partitions = batches.iter().map(|(_, name, _)| name.clone()).collect();
            let adds = caller.version() >= ADDS_SINCE;
            let codes = join(broker, &Joining { id: &self.id, producer, partitions, adds }).await;
            for ((place, _, new), code) in batches.into_iter().zip(codes) {
                let outcome = match code {
                    ErrorCode::None => Ok(Some(new)),
                    code => Err(refusal(code, caller.version())),
                };
                self.settled.insert(place, outcome);
            }
        }
    }
}

/// Whether the coordinator has a say. An old client that was not asked to name its partitions may be trusted to have.
fn must_ask(broker: &Broker, caller: &Caller) -> bool {
    let verifies = || {
        let image = broker.quorum.borrowed_image();
        let value = crate::broker::broker_config(&broker.config, &image, "transaction.partition.verification.enable");
        value.as_deref() != Some("false")
    };
    caller.version() >= ADDS_SINCE || verifies()
}

/// The header of a batch that belongs to a transaction.
fn transactional(data: &PartitionProduceData<'_>) -> Option<BatchHeader> {
    let Records::Bytes(bytes) = &data.records else { return None };
    BatchHeader::parse(bytes).ok().filter(BatchHeader::is_transactional)
}

/// The client's error when the coordinator refuses: one that its version understands, and that makes it ask again where
/// that helps.
fn refusal(code: ErrorCode, version: i16) -> Refusal {
    let told = match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_SINCE => ErrorCode::InvalidTxnState,
        ErrorCode::ConcurrentTransactions if version < ADDS_SINCE => ErrorCode::NotEnoughReplicas,
        code if is_moving(code) => ErrorCode::NotEnoughReplicas,
        code => code,
    };
    Refusal::new(told, format!("the transaction's coordinator does not admit the partition: {code}"))
}
