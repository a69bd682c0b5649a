//! Demo of transactional money transfers between accounts, with a consumer that continuously checks the sum of all
//! balances.
//!
//! Each transaction debits one account and credits another. Some transactions are aborted between the debit and the
//! credit. A `read_committed` consumer must always see the same sum, whereas a `read_uncommitted` consumer also sees
//! the aborted debits.

use super::rides::{DemoPlan, ensure_topic};
use cli_common::output::Failure;
use cli_common::runtime::block_on;
use client::{
    Client, ClientOptions, Consumer, ConsumerOptions, Isolation, Producer, ProducerOptions,
    ProducerRecord, Start, TransactionOptions,
};
use std::ops::ControlFlow;
use tokio::time::Duration;
use types::SeededRng;

const ACCOUNT_COUNT: u64 = 100;
const TRANSFER_COUNT: u64 = 1_000;
/// Every nth transfer is aborted between the debit and the credit.
const ABORT_EVERY_NTH: u64 = 10;
/// Consumers fail if no records arrive for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Results of the transfer demo.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferReport {
    pub(super) committed: u64,
    pub(super) aborted: u64,
    /// The number of times the `read_committed` consumer checked the sum of all account balances.
    pub(super) balance_check_count: u64,
    /// The error in the final sum of all account balances, as computed by a `read_uncommitted` consumer. The sum is
    /// wrong because that consumer also sees aborted debits.
    pub(super) read_uncommitted_sum_error: i64,
}

/// Returns the name of the topic for account transfers: the name of the demo's main topic followed by `-accounts`.
fn accounts_topic(plan: &DemoPlan) -> String {
    format!("{}-accounts", plan.topic)
}

/// Runs transfers between accounts in transactions, while a `read_committed` consumer checks that their sum holds.
pub(super) fn run(plan: &DemoPlan) -> Result<TransferReport, Failure> {
    let plan = plan.clone();
    block_on(async move {
        let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
        let topic = accounts_topic(&plan);
        ensure_topic(&client, &topic, 1, plan.replicas).await?;
        // The topic may have records from an earlier run, so read only from its current end.
        let (_, start) = client
            .offset_range(&topic, 0, Isolation::ReadCommitted)
            .await?;

        let (aborted, balance_check_count) = tokio::join!(
            run_transfers(&client, &topic),
            verify_committed_balances(&client, &topic, start)
        );
        let aborted = aborted?;
        let balance_check_count = balance_check_count?;

        let read_uncommitted_sum_error = sum_read_uncommitted(&client, &topic, start).await?;
        Ok(TransferReport {
            committed: TRANSFER_COUNT - aborted,
            aborted,
            balance_check_count,
            read_uncommitted_sum_error,
        })
    })
}

/// Runs the transfers and returns the number aborted.
async fn run_transfers(client: &Client, topic: &str) -> Result<u64, Failure> {
    let transactional = TransactionOptions {
        id: format!("thalweg-demo-{topic}"),
        timeout: Duration::from_secs(60),
    };
    let options = ProducerOptions {
        linger: Duration::ZERO,
        transactional: Some(transactional),
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), options).await?;

    let mut rng = SeededRng::new(1);
    let mut aborted = 0;
    for number in 1..=TRANSFER_COUNT {
        let from = rng.below(ACCOUNT_COUNT);
        // Pick any account other than `from`.
        let to = (from + 1 + rng.below(ACCOUNT_COUNT - 1)) % ACCOUNT_COUNT;
        let amount = 1 + i64::try_from(rng.below(500)).unwrap_or(0);

        producer.begin_transaction()?;
        send_balance_change(&producer, topic, from, -amount).await?;
        if number % ABORT_EVERY_NTH == 0 {
            // Flush so that the debit is in the log before the transaction is aborted. Otherwise the abort would have
            // nothing to roll back.
            producer.flush().await?;
            producer.abort().await?;
            aborted += 1;
        } else {
            send_balance_change(&producer, topic, to, amount).await?;
            producer.commit().await?;
        }
    }

    Ok(aborted)
}

async fn send_balance_change(
    producer: &Producer,
    topic: &str,
    account: u64,
    amount: i64,
) -> Result<(), Failure> {
    let account = account.to_string();
    let amount = amount.to_string();
    let record = ProducerRecord {
        partition: Some(0),
        key: Some(account.as_bytes()),
        value: Some(amount.as_bytes()),
        timestamp_ms: Some(cli_common::time::now_ms()),
        ..ProducerRecord::default()
    };

    producer.send(topic, &record).await?;
    Ok(())
}

/// Reads the committed transfers, and checks after each poll that the sum of all balances is unchanged. Returns the
/// number of checks.
async fn verify_committed_balances(
    client: &Client,
    topic: &str,
    start: i64,
) -> Result<u64, Failure> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    consumer.assign(topic, 0, Start::Offset(start)).await?;

    // Each committed transfer has two records: a debit and a credit.
    let expected = 2 * (TRANSFER_COUNT - TRANSFER_COUNT / ABORT_EVERY_NTH);
    let mut records = 0;
    let mut check_count = 0;
    let mut sum = 0;
    while records < expected {
        let Ok(polled) = tokio::time::timeout(IDLE_TIMEOUT, consumer.poll()).await else {
            let missing = expected - records;
            let seconds = IDLE_TIMEOUT.as_secs();
            return Err(Failure::msg(format!(
                "timed out after {seconds} s waiting for {missing} account updates"
            )));
        };

        for fetched in polled? {
            fetched.for_each(&mut |record| {
                sum += parse_amount(record.value);
                records += 1;
                ControlFlow::Continue(())
            })?;
        }

        check_count += 1;
        if sum != 0 {
            return Err(Failure::msg(format!(
                "the account total is off by {sum} after {records} committed updates"
            )));
        }
    }

    Ok(check_count)
}

/// Returns the sum of the amounts in all records, including those of aborted transactions.
async fn sum_read_uncommitted(client: &Client, topic: &str, start: i64) -> Result<i64, Failure> {
    let (_, end) = client
        .offset_range(topic, 0, Isolation::ReadUncommitted)
        .await?;
    let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
    consumer.assign(topic, 0, Start::Offset(start)).await?;

    let mut sum = 0;
    while let Some(position) = consumer.position(topic, 0)
        && position < end
    {
        for polled in consumer.poll().await? {
            polled.for_each(&mut |record| {
                sum += parse_amount(record.value);
                ControlFlow::Continue(())
            })?;
        }
    }

    Ok(sum)
}

fn parse_amount(value: Option<&[u8]>) -> i64 {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    text.and_then(|text| text.parse().ok())
        .unwrap_or(i64::MAX / 4)
}
