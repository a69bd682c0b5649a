//! Executes the commands of the client table, one from each line of stdin.

mod admin;
mod consumers;
mod notation;
mod producers;
mod reads;
mod share_consumers;

use crate::arguments::Arguments;
use crate::failure::Failure;
use client::{Admin, Client, ClientOptions, ConsumerOptions};
use consumers::Consumers;
use notation::Lines;
use producers::Producers;
use reads::Reader;
use share_consumers::ShareConsumers;
use std::time::Duration;
use tokio::sync::mpsc;

/// The time after which every driver gives up on a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(40);
const FETCH_WAIT: Duration = Duration::from_millis(50);

struct Driver {
    admin: Admin,
    producers: Producers,
    reader: Reader,
    consumers: Consumers,
    share_consumers: ShareConsumers,
}

pub(crate) async fn run(arguments: Arguments<'_>) -> Result<(), Failure> {
    let address = arguments.word(0)?;
    let connect = || Client::connect(address, ClientOptions::default());

    let options = ConsumerOptions {
        max_wait: FETCH_WAIT,
        rack: arguments.option("rack").map(str::to_owned),
        ..ConsumerOptions::default()
    };

    // Separate clients do not share their metadata, so each has to notice a change of the cluster by itself.
    let mut driver = Driver {
        admin: Admin::new(connect().await?),
        producers: Producers::new(connect().await?),
        reader: Reader::new(connect().await?, options.clone()),
        consumers: Consumers::new(address, options),
        share_consumers: ShareConsumers::new(connect().await?, FETCH_WAIT),
    };

    let mut commands = read_stdin()?;
    while let Some(command) = commands.recv().await {
        for line in driver.respond(&command?).await {
            println!("{line}");
        }
        println!(".");
    }

    Ok(())
}

/// Reads lines on a thread, so that the heartbeats continue between two commands.
fn read_stdin() -> std::io::Result<mpsc::Receiver<std::io::Result<String>>> {
    let (sender, receiver) = mpsc::channel(1);

    std::thread::Builder::new().spawn(move || {
        for line in std::io::stdin().lines() {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    })?;

    Ok(receiver)
}

impl Driver {
    async fn respond(&mut self, command: &str) -> Lines {
        let words = Vec::from_iter(command.split(' '));
        let executed = self.execute(words[0], Arguments(&words[1..]));

        let failure = match tokio::time::timeout(COMMAND_TIMEOUT, executed).await {
            Ok(Ok(lines)) => return lines,
            Ok(Err(failure)) => failure,
            Err(_) => Failure::Timeout,
        };
        eprintln!("`{command}` failed: {failure}");

        match failure.code() {
            Some(code) => vec![format!("error {}", code.name())],
            None => vec![format!("failed {failure}")],
        }
    }

    async fn execute(&mut self, command: &str, arguments: Arguments<'_>) -> Result<Lines, Failure> {
        let admin = &self.admin;

        match command {
            "create" => admin::create_topic(admin, arguments).await,
            "grow" => admin::grow_topic(admin, arguments).await,
            "delete" => admin::delete_topic(admin, arguments).await,
            "describe" => admin::describe_topic(admin, arguments).await,
            "list" => admin::list_topics(admin, arguments).await,
            "configs" => admin::describe_configs(admin, arguments).await,
            "alter" => admin::alter_topic_configs(admin, arguments).await,
            "rules" => admin::alter_group_configs(admin, arguments).await,
            "cut" => admin::delete_records(admin, arguments).await,
            "committed" => admin::committed_offsets(admin, arguments).await,
            "reset" => admin::reset_offset(admin, arguments).await,
            "groups" => admin::list_groups(admin, arguments).await,
            "group" => admin::describe_group(admin, arguments).await,
            "delete-group" => admin::delete_group(admin, arguments).await,

            "send" => self.producers.send(arguments).await,
            "fill" => self.producers.fill(arguments).await,
            "batch" => self.producers.batch(arguments).await,
            "begin" => self.producers.begin(arguments).await,
            "within" => self.producers.send_in_transaction(arguments).await,
            "carry" => self.producers.commit_offset(arguments).await,
            "end" => self.producers.end(arguments).await,

            "read" => self.reader.read(arguments).await,
            "digest" => self.reader.digest(arguments).await,
            "stable" => self.reader.read_committed(arguments).await,
            "offsets" => self.reader.offset_range(arguments).await,
            "at" => self.reader.offset_at(arguments).await,

            "open" => self.consumers.open(arguments).await,
            "join" => self.consumers.join(arguments).await,
            "shares" => self.consumers.await_shares(arguments).await,
            "take" => self.consumers.take(arguments).await,
            "until" => self.consumers.take_until(arguments).await,
            "idle" => self.consumers.idle(arguments).await,
            "pause" => self.consumers.pause(arguments),
            "resume" => self.consumers.resume(arguments),
            "seek" => self.consumers.seek(arguments).await,
            "position" => self.consumers.position(arguments),
            "commit" => self.consumers.commit(arguments).await,
            "leave" => self.consumers.leave(arguments).await,

            "share" => self.share_consumers.join(arguments),
            "hold" => self.share_consumers.hold(arguments).await,
            "quiet" => self.share_consumers.quiet(arguments).await,
            "follow" => {
                self.share_consumers
                    .follow(arguments, &self.producers)
                    .await
            }
            "settle" => self.share_consumers.settle(arguments).await,
            "part" => self.share_consumers.leave(arguments).await,

            _ => Err(Failure::unknown("command", command)),
        }
    }
}
