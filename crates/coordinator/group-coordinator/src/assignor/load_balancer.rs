//! Selects which of a topic's subscribers should next receive a partition, and which should next give one up.
//!
//! Subscribers are sorted once by load, which is their number of partitions. The least loaded members form the low
//! range. In each round, every member of the low range receives one partition, and the range then grows to include the
//! members whose load it has reached. The most loaded members form the high range, which gives up partitions in the
//! same way. No step needs a search, and members are chosen in the same order as in Kafka.

/// The number of partitions of each member, by its index.
pub(super) type MemberLoads = [usize];

pub(super) struct MemberLoadBalancer {
    /// Members sorted by load, then by index. Members within the high range may be swapped.
    sorted_members: Vec<usize>,
    /// Number of members in the low range: the least loaded members, which receive partitions.
    low_end: usize,
    /// Index in `sorted_members` of the next member to receive a partition.
    low_next: usize,
    /// The number of partitions that each of the least loaded members (the low range) had before the current round.
    low_level: i64,
    high_start: usize,
    /// Members from this index on have no partition to give up.
    high_end: usize,
    /// The index in `sorted_members` just after the next member to give up a partition. It decreases toward
    /// `high_start`.
    high_next: usize,
    /// The number of partitions that each of the most loaded members (the high range) had before the current round.
    high_level: i64,
}

impl MemberLoadBalancer {
    /// Sorts `members` by load. Returns `None` if there are none.
    pub(super) fn new(members: &[usize], loads: &MemberLoads) -> Option<Self> {
        let mut sorted_members = members.to_vec();
        sorted_members.sort_unstable_by_key(|member| (loads[*member], *member));
        let (low, high) = (load_to_i64(loads[*sorted_members.first()?]), load_to_i64(loads[*sorted_members.last()?]));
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

    /// Returns whether the members are balanced: moving a partition from a most loaded to a least loaded member would
    /// not improve the balance.
    pub(super) fn is_balanced(&self) -> bool {
        self.high_level - self.low_level <= 1
    }

    /// Returns the least loaded member and assumes that it receives one partition.
    pub(super) fn next_low(&mut self, loads: &MemberLoads) -> usize {
        if self.low_next >= self.low_end {
            self.low_level += 1;
            while self
                .sorted_members
                .get(self.low_end)
                .is_some_and(|member| load_to_i64(loads[*member]) == self.low_level)
            {
                self.low_end += 1;
            }
            self.low_next = 0;
        }
        let member = self.sorted_members[self.low_next];
        self.low_next += 1;
        member
    }

    /// Returns the most loaded member that is not excluded and assumes that it gives up one partition.
    pub(super) fn next_high(&mut self, loads: &MemberLoads) -> Option<usize> {
        if self.high_next <= self.high_start {
            let is_empty = self.high_end <= self.high_start;
            match self.high_start.checked_sub(1) {
                // All of the most loaded members were excluded because they have no partition to give up. Continue with
                // the next most loaded member, however much lower its load is.
                Some(below) if is_empty => self.high_level = load_to_i64(loads[self.sorted_members[below]]),
                _ => self.high_level -= 1,
            }
            while self.high_start > 0 && load_to_i64(loads[self.sorted_members[self.high_start - 1]]) == self.high_level
            {
                self.high_start -= 1;
            }
            self.high_next = self.high_end;
        }
        self.high_next = self.high_next.checked_sub(1)?;
        Some(self.sorted_members[self.high_next])
    }

    /// Excludes the member just returned by [`MemberLoadBalancer::next_high`], because it has no partition to give up.
    pub(super) fn exclude_last_most_loaded(&mut self) {
        self.high_end -= 1;
        self.sorted_members.swap(self.high_next, self.high_end);
    }
}

fn load_to_i64(load: usize) -> i64 {
    i64::try_from(load).unwrap_or(i64::MAX)
}
