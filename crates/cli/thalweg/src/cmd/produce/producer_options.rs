//! Producer options shared by all commands that send records.

use crate::invalid_value::InvalidValue;
use clap::{Args, ValueEnum};
use cli_common::output::Failure;
use cli_common::units::{parse_millis, parse_size};
use client::{Acks, ProducerOptions};
use record::{Codec, Compression};
use tokio::time::Duration;

/// The largest value of `--max-request-size`.
const REQUEST_BYTES_MAX: usize = 256 * 1024 * 1024;

#[derive(Args, Clone)]
pub(crate) struct ProducerArgs {
    /// Compression codec
    #[arg(long, short = 'z', default_value = "none", value_parser = parse_codec, value_name = "none|gzip|snappy|lz4|zstd")]
    compression: Codec,
    /// Compression level, for gzip, lz4 and zstd
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    compression_level: Option<i32>,
    /// Acknowledgements required before a record counts as sent
    #[arg(long, value_enum, default_value_t = AcksArg::All, allow_negative_numbers = true)]
    acks: AcksArg,
    /// Batch size before compression [default: 128KiB; 16KiB for bench, as in Kafka's clients]
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<usize>)]
    batch_size: Option<usize>,
    /// How long to wait for more records per batch; a number without a unit is in milliseconds
    #[arg(long, default_value = "5ms", value_name = "DURATION", value_parser = parse_millis::<u32>)]
    linger: u32,
    /// Maximum record size, including key and headers; the broker also enforces the topic's max.message.bytes
    #[arg(long, default_value = "1MiB", value_name = "SIZE", value_parser = parse_request_size)]
    max_request_size: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum AcksArg {
    /// No acknowledgement
    #[value(name = "0")]
    None,
    /// The leader only
    #[value(name = "1")]
    Leader,
    /// All in-sync replicas
    #[value(name = "all", alias = "-1")]
    All,
}

fn parse_codec(name: &str) -> Result<Codec, InvalidValue> {
    Codec::from_name(&name.to_ascii_lowercase()).ok_or_else(|| InvalidValue::Codec {
        name: name.to_owned(),
    })
}

fn parse_request_size(text: &str) -> Result<usize, InvalidValue> {
    match parse_size(text)? {
        size @ 1..=REQUEST_BYTES_MAX => Ok(size),
        _ => Err(InvalidValue::SizeOutOfRange {
            min: "1 byte",
            max: "256MiB",
        }),
    }
}

impl ProducerArgs {
    /// Returns the producer options. `batch_bytes` is used if `--batch-size` is not given.
    pub(crate) fn producer_options(
        &self,
        batch_bytes: usize,
        timeout: Duration,
    ) -> Result<ProducerOptions, Failure> {
        let compression = Compression {
            codec: self.compression,
            level: self.compression_level,
        };
        check_level(compression)?;

        Ok(ProducerOptions {
            acks: match self.acks {
                AcksArg::None => Acks::None,
                AcksArg::Leader => Acks::Leader,
                AcksArg::All => Acks::All,
            },
            linger: Duration::from_millis(self.linger.into()),
            batch_bytes: self.batch_size.unwrap_or(batch_bytes).max(1),
            compression,
            request_bytes_max: self.max_request_size,
            delivery_timeout: timeout,
            ..ProducerOptions::default()
        })
    }
}

/// Checks that the compression level is within the range allowed by the topic config `compression.CODEC.level`.
fn check_level(compression: Compression) -> Result<(), Failure> {
    let Some(level) = compression.level else {
        return Ok(());
    };

    let name = compression.codec.name();
    let row = config::topic_row(&format!("compression.{name}.level"));
    let row = row.ok_or_else(|| {
        Failure::msg(format!(
            "{name} compression does not support levels: omit --compression-level"
        ))
    })?;
    row.validate_value(&level.to_string()).map_err(Failure::msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_compression_level_is_rejected() {
        let check = |codec, level| {
            check_level(Compression {
                codec,
                level: Some(level),
            })
            .is_ok()
        };
        assert!(
            check(Codec::Gzip, 9)
                && check(Codec::Lz4, 17)
                && check(Codec::Zstd, -5)
                && check(Codec::Zstd, 22)
        );
        assert!(!check(Codec::Gzip, 77) && !check(Codec::Lz4, 0) && !check(Codec::Zstd, 23));
        assert!(
            !check(Codec::None, 1) && !check(Codec::Snappy, 1),
            "these codecs do not support levels"
        );
        assert!(
            check_level(Compression {
                codec: Codec::Snappy,
                level: None
            })
            .is_ok()
        );
    }
}
