//! Selects which of a topic's subscribers should next receive a partition, and which should next give one up.
//!
//! Subscribers are sorted by load once. A range at the low end is filled round by round, one level at a time, and grows
//! to include members at the level it has reached. A range at the high end is drained in the same way. Each step
//! therefore needs no search, and members are chosen in the same order as in Kafka.

/// The number of partitions of each member, by its index.
pub(super) type Loads = [usize];

pub(super) struct MemberLoadBalancer {
    /// Members sorted by load, then by index. Members within the high range may be swapped.
    sorted_members: Vec<usize>,
    /// Number of members in the low range.
    low_end: usize,
    /// The next member of the low range.
    low_next: usize,
    /// The load of the low range's members before the current round.
    low_level: i64,
    high_start: usize,
    /// Members from this index on have no partition to give up.
    high_end: usize,
    /// One past the next member of the high range. Decreases to `high_start`.
    high_next: usize,
    /// The load of the high range's members before the current round.
    high_level: i64,
}

impl MemberLoadBalancer {
    /// Sorts `members` by load. Returns `None` if there are none.
    pub(super) fn new(members: &[usize], loads: &Loads) -> Option<Self> {
        let mut sorted_members = members.to_vec();
        sorted_members.sort_unstable_by_key(|member| (loads[*member], *member));
        let (low, high) = (level(loads[*sorted_members.first()?]), level(loads[*sorted_members.last()?]));
        Some(Self {
            low_end: 0,
            low_next: 0,
            low_level: low - 1,
            high_start: sorted_members.len(),
            high_end: sorted_members.len(),
            high_next: sorted_members.len(),
            high_level: high + 1,
            sorted_members,
        })
    }

    /// Returns whether moving a partition from the high range to the low range would not improve the balance.
    pub(super) fn is_balanced(&self) -> bool {
        self.high_level - self.low_level <= 1
    }

    /// Returns the least loaded member and assumes that it receives one partition.
    pub(super) fn next_low(&mut self, loads: &Loads) -> usize {
        if self.low_next >= self.low_end {
            self.low_level += 1;
            while self.sorted_members.get(self.low_end).is_some_and(|member| level(loads[*member]) == self.low_level) {
                self.low_end += 1;
            }
            self.low_next = 0;
        }
        let member = self.sorted_members[self.low_next];
        self.low_next += 1;
        member
    }

    /// Returns the most loaded member that is not excluded and assumes that it gives up one partition.
    pub(super) fn next_high(&mut self, loads: &Loads) -> Option<usize> {
        if self.high_next <= self.high_start {
            let is_empty = self.high_end <= self.high_start;
            match self.high_start.checked_sub(1) {
                // The entire range was excluded: continue at the next member's level, however much lower it is.
                Some(below) if is_empty => self.high_level = level(loads[self.sorted_members[below]]),
                _ => self.high_level -= 1,
            }
            while self.high_start > 0 && level(loads[self.sorted_members[self.high_start - 1]]) == self.high_level {
                self.high_start -= 1;
            }
            self.high_next = self.high_end;
        }
        self.high_next = self.high_next.checked_sub(1)?;
        Some(self.sorted_members[self.high_next])
    }

    /// Excludes the member just returned by [`MemberLoadBalancer::next_high`], because it has no partition to give up.
    pub(super) fn exclude_last_high(&mut self) {
        self.high_end -= 1;
        self.sorted_members.swap(self.high_next, self.high_end);
    }
}

fn level(load: usize) -> i64 {
    i64::try_from(load).unwrap_or(i64::MAX)
}
