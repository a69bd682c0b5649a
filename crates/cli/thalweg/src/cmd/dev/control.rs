//! The control protocol of `thalweg dev --control`, on which the test broker packages are built.
//!
//! Each line of standard input is a JSON request, such as `{"command": "kill_node", "node": 2}`. Each gets one line on
//! standard output: `{"result": VALUE}` or `{"error": MESSAGE}`. `docs/book/testing.md` lists the commands.

use super::operations;
use crate::cmd::local_cluster::LocalCluster;
use cli_common::output::{Failure, print_json_line};
use client::NewTopic;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};
use tokio::sync::mpsc;

/// The maximum length of a request.
const REQUEST_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
enum Request {
    CreateTopic {
        topic: String,
        partitions: Option<i32>,
        replication_factor: Option<i16>,
        #[serde(default)]
        configs: BTreeMap<String, String>,
    },
    Leader {
        topic: String,
        partition: i32,
    },
    MoveLeader {
        topic: String,
        partition: i32,
        to: Option<i32>,
    },
    KillNode {
        node: i32,
    },
    RestartNode {
        node: i32,
    },
    /// Has the same effect as closing standard input, which a forked process may keep open.
    Stop,
}

/// Executes requests in order, until standard input closes or `stop` is requested.
pub(super) async fn serve(cluster: &mut LocalCluster) -> Result<(), Failure> {
    let mut lines = read_lines()?;
    while let Some(line) = lines.recv().await {
        let line = line.map_err(|error| {
            Failure::msg(format!(
                "cannot read a request from standard input: {error}"
            ))
        })?;
        for exit in cluster.take_exits()? {
            eprintln!("thalweg: {exit}");
        }

        let request = serde_json::from_slice(&line);
        let is_last = matches!(request, Ok(Request::Stop));
        let outcome = match request {
            Ok(request) => execute(cluster, request).await,
            Err(error) => Err(Failure::msg(format!("invalid request: {error}"))),
        };

        let response = match outcome {
            Ok(result) => json!({"result": result}),
            Err(failure) => json!({"error": failure.into_message()}),
        };
        print_json_line(&response)?;
        if is_last {
            break;
        }
    }
    Ok(())
}

async fn execute(cluster: &mut LocalCluster, request: Request) -> Result<Value, Failure> {
    Ok(match request {
        Request::CreateTopic {
            topic,
            partitions,
            replication_factor,
            configs,
        } => {
            let topic = NewTopic {
                name: topic,
                partitions,
                replication_factor,
                configs,
                ..NewTopic::default()
            };
            json!(operations::create_topic(cluster, &topic).await?)
        }
        Request::Leader { topic, partition } => {
            json!(operations::leader(cluster, &topic, partition).await?)
        }
        Request::MoveLeader {
            topic,
            partition,
            to,
        } => {
            json!(operations::move_leader(cluster, &topic, partition, to).await?)
        }
        Request::KillNode { node } => json!(operations::kill_node(cluster, node).await?),
        Request::RestartNode { node } => json!(operations::restart_node(cluster, node).await?),
        Request::Stop => Value::Null,
    })
}

/// Reads standard input on a thread of its own, which does not keep the process from exiting.
fn read_lines() -> Result<mpsc::Receiver<io::Result<Vec<u8>>>, Failure> {
    let (sender, receiver) = mpsc::channel(1);
    let read = move || {
        while let Some(line) = read_line().transpose() {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };

    let thread = std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(read);
    thread.map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))?;
    Ok(receiver)
}

/// Returns the next line of standard input, or `None` at its end.
fn read_line() -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let mut input = io::stdin().lock().take(REQUEST_BYTES_MAX);
    let length = input.read_until(b'\n', &mut line)?;

    match length as u64 {
        0 => Ok(None),
        REQUEST_BYTES_MAX => Err(io::Error::other(format!(
            "it is longer than {REQUEST_BYTES_MAX} bytes"
        ))),
        _ => Ok(Some(line)),
    }
}
