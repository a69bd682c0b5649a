//! `thalweg consume`: prints records as lines.

mod args;
mod consume_loop;
mod print;
mod share_group;
mod until;
mod wait;

pub(crate) use args::ConsumeArgs;
use cli_common::output::Failure;
use consume_loop::ConsumeLoop;
use print::RecordPrinter;
use std::io::{self, IsTerminal};
use until::Until;

pub(crate) async fn run(mut command: ConsumeArgs) -> Result<(), Failure> {
    let skips_records = command.filter.is_some() || command.until.is_some();
    if command.share.is_some() && skips_records {
        return Err(Failure::msg(
            "--filter and --until cannot be used with --share: a share group delivers each record to one member, so \
             the records that this member skips would be lost",
        ));
    }

    // Without following, the command would stop at the current end offsets, before that time has come.
    if matches!(command.until, Some(Until::MillisFromNow(_))) {
        command.follow = true;
    }

    let layout = command.layout()?;
    let client = command.connection.connect().await?;
    let mut printer = RecordPrinter {
        layout,
        decoder: command
            .decoding
            .build_decoder(&command.connection, &client)?,
        filter: command.filter.clone(),
        // A group commits the records that do not match, so it would skip those that could not be decoded.
        requires_registry: command.filter.is_some() && command.group.is_some(),
        is_terminal: io::stdout().is_terminal(),
    };

    match &command.share {
        Some(group) => share_group::run(&client, &command, group, &mut printer).await,
        None => {
            let consume_loop = ConsumeLoop::start(&client, &command).await?;
            consume_loop.run(&mut printer).await
        }
    }
}
