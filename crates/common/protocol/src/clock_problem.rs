//! The value of [`CLOCK_PROBLEM_TAG`](crate::custom_tagged_fields::CLOCK_PROBLEM_TAG): an `int8` for the kind of
//! problem, and an `int64` for the difference between the clocks.

/// Why a broker does not age data by its own clock. `ahead_ms` is negative for a clock that is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockProblem {
    /// Most nodes agree on another time, which the broker uses.
    Outvoted {
        /// How far the broker's clock is ahead of that time.
        ahead_ms: i64,
    },
    /// The clocks differ, and no time has a majority. The broker deletes by the earlier one.
    Disputed {
        /// How far the broker's clock is ahead of the other time.
        ahead_ms: i64,
    },
    /// The clock has jumped, and there is no other to compare it with. For a day, the broker deletes by the earlier
    /// time.
    Jumped {
        /// The length of the jump.
        ahead_ms: i64,
    },
    /// The broker has heard from no other node since it started, and deletes nothing by age.
    Unconfirmed,
}

impl ClockProblem {
    /// Encodes the problem as the value of a tagged field.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        let (kind, ahead_ms) = match self {
            ClockProblem::Outvoted { ahead_ms } => (0, ahead_ms),
            ClockProblem::Disputed { ahead_ms } => (1, ahead_ms),
            ClockProblem::Jumped { ahead_ms } => (2, ahead_ms),
            ClockProblem::Unconfirmed => (3, 0),
        };
        [&[kind], &ahead_ms.to_be_bytes()[..]].concat()
    }

    /// Decodes the result of [`ClockProblem::to_bytes`]. Returns `None` if `bytes` is too short or of an unknown kind.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<ClockProblem> {
        let (kind, rest) = bytes.split_first()?;
        let ahead_ms = i64::from_be_bytes(*rest.first_chunk()?);

        match kind {
            0 => Some(ClockProblem::Outvoted { ahead_ms }),
            1 => Some(ClockProblem::Disputed { ahead_ms }),
            2 => Some(ClockProblem::Jumped { ahead_ms }),
            3 => Some(ClockProblem::Unconfirmed),
            _ => None,
        }
    }
}
