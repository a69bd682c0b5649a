//! Window definitions and their grace periods.

use crate::datum::{DeserializationError, KeyCodec, SharedKeyCodec};
use std::time::Duration;
use types::Timestamp;

/// The key of a windowed table: a record key and a time window.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Windowed<K> {
    /// The key.
    pub key: K,
    /// The first millisecond of the window.
    pub start: Timestamp,
    /// The end of the window: exclusive for tumbling and hopping windows, inclusive for sliding and session windows.
    pub end: Timestamp,
}

/// Tumbling or hopping windows with a grace period.
///
/// # Examples
///
/// Count clicks per user and minute:
///
/// ```
/// use std::time::Duration;
/// use thalweg_streams_dsl::{TestDriver, TimeWindows, Topology};
///
/// let minute = Duration::from_secs(60);
/// let topology = Topology::build("click-rate", |builder| {
///     let clicks = builder.stream::<String, String>("clicks").group_by_key();
///     clicks.windowed_by(TimeWindows::of_size(minute)).count("counts").to_stream().to("rates");
/// })?;
/// let mut driver = TestDriver::new(&topology);
/// for millis in [1_000, 2_000, 61_000] {
///     driver.pipe_input::<String, String>("clicks", "alice", "/home", millis);
/// }
/// let rates = driver.read_windowed::<String, i64>("rates", minute);
/// let counts: Vec<_> = rates.iter().map(|(window, count)| (window.start.0, *count)).collect();
/// assert_eq!(counts, [(0, 1), (0, 2), (60_000, 1)]);
/// # Ok::<(), thalweg_streams_dsl::Invalid>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeWindows {
    pub(crate) size_ms: i64,
    pub(crate) advance_ms: i64,
    pub(crate) grace_ms: i64,
}

impl TimeWindows {
    /// Creates tumbling windows of the given size. Late records are dropped unless [`TimeWindows::grace`] is set.
    ///
    /// # Panics
    ///
    /// Panics if `size` is less than a millisecond.
    #[must_use]
    pub fn of_size(size: Duration) -> TimeWindows {
        let size_ms = to_clamped_millis(size);
        assert!(
            size_ms > 0,
            "window size must be at least 1 ms, got {size:?}"
        );
        TimeWindows {
            size_ms,
            advance_ms: size_ms,
            grace_ms: 0,
        }
    }

    /// Sets the grace period: a window accepts records until stream time is `grace` past its end.
    #[must_use]
    pub fn grace(self, grace: Duration) -> TimeWindows {
        TimeWindows {
            grace_ms: to_clamped_millis(grace),
            ..self
        }
    }

    /// Turns these into hopping windows that start every `advance`.
    ///
    /// # Panics
    ///
    /// Panics if `advance` is less than a millisecond or greater than the window size.
    #[must_use]
    pub fn advance_by(self, advance: Duration) -> TimeWindows {
        let advance_ms = to_clamped_millis(advance);
        let size_ms = self.size_ms;
        assert!(
            advance_ms > 0 && advance_ms <= size_ms,
            "window advance must be between 1 ms and the window size ({size_ms} ms), got {advance:?}"
        );
        TimeWindows { advance_ms, ..self }
    }

    /// Returns the start times of the windows that contain `time`, in order.
    pub(crate) fn window_starts(self, time: i64) -> impl Iterator<Item = i64> {
        let first =
            (time - self.size_ms + self.advance_ms).max(0) / self.advance_ms * self.advance_ms;
        (0..)
            .map(move |n| first + n * self.advance_ms)
            .take_while(move |&start| start <= time)
    }
}

/// Windows aligned to record timestamps. Each contains all records of a key within a maximum time difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlidingWindows {
    pub(crate) difference_ms: i64,
    pub(crate) grace_ms: i64,
}

impl SlidingWindows {
    /// Creates windows of records that are at most `difference` apart.
    #[must_use]
    pub fn of_time_difference(difference: Duration) -> SlidingWindows {
        SlidingWindows {
            difference_ms: to_clamped_millis(difference),
            grace_ms: 0,
        }
    }

    /// Sets the grace period: a window accepts records until stream time is `grace` past its end.
    #[must_use]
    pub fn grace(self, grace: Duration) -> SlidingWindows {
        SlidingWindows {
            grace_ms: to_clamped_millis(grace),
            ..self
        }
    }
}

/// Session windows, which grow while records keep arriving and end after an inactivity gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionWindows {
    pub(crate) gap_ms: i64,
    pub(crate) grace_ms: i64,
}

impl SessionWindows {
    /// Creates session windows in which records at most `gap` apart belong to the same session.
    #[must_use]
    pub fn of_inactivity_gap(gap: Duration) -> SessionWindows {
        SessionWindows {
            gap_ms: to_clamped_millis(gap),
            grace_ms: 0,
        }
    }

    /// Sets the grace period. A session accepts late records until stream time passes the session's end plus the
    /// inactivity gap plus `grace`.
    #[must_use]
    pub fn grace(self, grace: Duration) -> SessionWindows {
        SessionWindows {
            grace_ms: to_clamped_millis(grace),
            ..self
        }
    }
}

/// The maximum time difference between two records in a stream-stream join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinWindows {
    pub(crate) before_ms: i64,
    pub(crate) after_ms: i64,
    pub(crate) grace_ms: i64,
    pub(crate) emit_unmatched_eagerly: bool,
}

impl JoinWindows {
    /// Creates a join window for records that are at most `difference` apart.
    #[must_use]
    pub fn of_time_difference(difference: Duration) -> JoinWindows {
        let ms = to_clamped_millis(difference);
        JoinWindows {
            before_ms: ms,
            after_ms: ms,
            grace_ms: 0,
            emit_unmatched_eagerly: false,
        }
    }

    /// Sets the grace period: late records are joined until stream time is `grace` past the end of their window.
    #[must_use]
    pub fn grace(self, grace: Duration) -> JoinWindows {
        JoinWindows {
            grace_ms: to_clamped_millis(grace),
            ..self
        }
    }

    /// Sets how much earlier the other stream's record may be.
    #[must_use]
    pub fn before(self, before: Duration) -> JoinWindows {
        JoinWindows {
            before_ms: to_clamped_millis(before),
            ..self
        }
    }

    /// Sets how much later the other stream's record may be.
    #[must_use]
    pub fn after(self, after: Duration) -> JoinWindows {
        JoinWindows {
            after_ms: to_clamped_millis(after),
            ..self
        }
    }

    /// Makes a left or outer join emit an unmatched record immediately, without waiting to see whether a match arrives
    /// later. Also sets the grace period to one day minus the window size.
    ///
    /// This is how Kafka Streams behaves with the old `JoinWindows.of`, and how ksqlDB behaves for a join without GRACE
    /// PERIOD.
    #[must_use]
    pub fn emit_unmatched_eagerly(self) -> JoinWindows {
        const DAY_MS: i64 = 24 * 60 * 60 * 1000;
        JoinWindows {
            grace_ms: (DAY_MS - self.before_ms - self.after_ms).max(0),
            emit_unmatched_eagerly: true,
            ..self
        }
    }

    /// Returns how long a record is retained for matching, in milliseconds.
    pub(crate) fn retention_ms(self) -> i64 {
        self.before_ms + self.after_ms + self.grace_ms
    }
}

/// When a windowed aggregation emits its results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EmitStrategy {
    /// After every record.
    #[default]
    OnWindowUpdate,
    /// Once, when the window has closed.
    OnWindowClose,
}

/// The longest allowed duration in milliseconds. It is small enough that adding several durations to [`TIMESTAMP_MAX`]
/// cannot overflow.
const DURATION_MAX: i64 = 1 << 59;

/// The greatest timestamp that a record may have.
pub(crate) const TIMESTAMP_MAX: Timestamp = Timestamp(1 << 61);

pub(crate) fn to_clamped_millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).map_or(DURATION_MAX, |millis| millis.min(DURATION_MAX))
}

/// Encodes time-windowed keys in the Kafka Streams format: the record key followed by the window start. The window end
/// is not stored, because it follows from the window size.
struct TimeWindowKeys<K> {
    keys: SharedKeyCodec<K>,
    size_ms: i64,
}

impl<K> KeyCodec<Windowed<K>> for TimeWindowKeys<K> {
    fn encode(&self, windowed: &Windowed<K>, bytes: &mut Vec<u8>) {
        self.keys.encode(&windowed.key, bytes);
        bytes.extend_from_slice(&windowed.start.0.to_be_bytes());
    }

    fn decode(&self, bytes: &[u8]) -> Result<Windowed<K>, DeserializationError> {
        let (key, [start]) = split_windowed_key(bytes)?;
        let end = Timestamp(start.saturating_add(self.size_ms));
        Ok(Windowed {
            key: self.keys.decode(key)?,
            start: Timestamp(start),
            end,
        })
    }
}

/// Encodes session keys in the Kafka Streams format: the record key, the session end and the session start.
struct SessionKeys<K>(SharedKeyCodec<K>);

impl<K> KeyCodec<Windowed<K>> for SessionKeys<K> {
    fn encode(&self, windowed: &Windowed<K>, bytes: &mut Vec<u8>) {
        self.0.encode(&windowed.key, bytes);
        bytes.extend_from_slice(&windowed.end.0.to_be_bytes());
        bytes.extend_from_slice(&windowed.start.0.to_be_bytes());
    }

    fn decode(&self, bytes: &[u8]) -> Result<Windowed<K>, DeserializationError> {
        let (key, [end, start]) = split_windowed_key(bytes)?;
        Ok(Windowed {
            key: self.0.decode(key)?,
            start: Timestamp(start),
            end: Timestamp(end),
        })
    }
}

/// Splits a windowed key into the key and the `N` timestamps that follow it.
pub(crate) fn split_windowed_key<const N: usize>(
    bytes: &[u8],
) -> Result<(&[u8], [i64; N]), DeserializationError> {
    let too_short = || {
        DeserializationError(format!(
            "windowed key is too short: expected at least {} bytes, got {}",
            N * 8,
            bytes.len()
        ))
    };
    let key_length = bytes.len().checked_sub(N * 8).ok_or_else(too_short)?;
    let (key, times) = bytes.split_at(key_length);

    let mut numbers = [0; N];
    for (number, time) in numbers.iter_mut().zip(times.as_chunks().0) {
        *number = i64::from_be_bytes(*time);
    }
    Ok((key, numbers))
}

pub(crate) fn time_window_keys<K: 'static>(
    keys: SharedKeyCodec<K>,
    size_ms: i64,
) -> SharedKeyCodec<Windowed<K>> {
    std::sync::Arc::new(TimeWindowKeys { keys, size_ms })
}

pub(crate) fn session_keys<K: 'static>(keys: SharedKeyCodec<K>) -> SharedKeyCodec<Windowed<K>> {
    std::sync::Arc::new(SessionKeys(keys))
}
