//! Selects which of a topic's subscribers should next receive a partition, and which should next give one up.
//!
//! A member's load is its number of partitions. The subscribers are sorted by load once, and two ranges of the sorted
//! list are tracked:
//!
//! - The low range holds the least loaded members. In each round, every member in it receives one partition. The range
//!   then grows to include any other members that now have the same load.
//! - The high range holds the most loaded members, which give up partitions in rounds in the same way.
//!
//! Selecting a member therefore never requires a search, and members are selected in the same order as in Kafka.

/// The number of partitions of each member, by its index.
pub(super) type MemberLoads = [usize];

pub(super) struct MemberLoadBalancer {
    /// The member indexes, sorted by load (number of partitions) and then by index. The most loaded members may later
    /// be reordered among themselves.
    sorted_members: Vec<usize>,
    /// The number of members at the start of `sorted_members` that are the least loaded and take turns receiving
    /// partitions.
    low_end: usize,
    /// Index in `sorted_members` of the next member to receive a partition.
    low_next: usize,
    /// The number of partitions that each of the least loaded members had before the current round, in which each of
    /// them receives one more.
    low_level: i64,
    high_start: usize,
    /// Members from this index on have no partition to give up.
    high_end: usize,
    /// The index in `sorted_members` just after the next member to give up a partition. It decreases toward
    /// `high_start`.
    high_next: usize,
    /// The number of partitions that each of the most loaded members had before the current round, in which each of
    /// them gives one up.
    high_level: i64,
}

impl MemberLoadBalancer {
    /// Sorts `members` by load. Returns `None` if there are none.
    pub(super) fn new(members: &[usize], loads: &MemberLoads) -> Option<Self> {
        let mut sorted_members = members.to_vec();
        sorted_members.sort_unstable_by_key(|member| (loads[*member], *member));

        let lowest_load = load_to_i64(loads[*sorted_members.first()?]);
        let highest_load = load_to_i64(loads[*sorted_members.last()?]);

        Some(Self {
            low_end: 0,
            low_next: 0,
            low_level: lowest_load - 1,
            high_start: sorted_members.len(),
            high_end: sorted_members.len(),
            high_next: sorted_members.len(),
            high_level: highest_load + 1,
            sorted_members,
        })
    }

    /// Returns whether the members are balanced: moving a partition from a most loaded to a least loaded member would
    /// not improve the balance.
    pub(super) fn is_balanced(&self) -> bool {
        self.high_level - self.low_level <= 1
    }

    /// Returns the index of the member with the fewest partitions, which should receive the next one. The balancer then
    /// counts the member as having one more partition.
    pub(super) fn next_low(&mut self, loads: &MemberLoads) -> usize {
        let is_round_over = self.low_next >= self.low_end;
        if is_round_over {
            self.low_level += 1;
            while self.low_end < self.sorted_members.len()
                && self.load_at(self.low_end, loads) == self.low_level
            {
                self.low_end += 1;
            }
            self.low_next = 0;
        }

        let member = self.sorted_members[self.low_next];
        self.low_next += 1;
        member
    }

    /// Returns the index of the member with the most partitions, which should give up the next one. The balancer then
    /// counts the member as having one partition fewer. Members excluded by `exclude_last_most_loaded` are skipped.
    pub(super) fn next_high(&mut self, loads: &MemberLoads) -> Option<usize> {
        let is_round_over = self.high_next <= self.high_start;
        if is_round_over {
            self.start_high_round(loads);
        }

        self.high_next = self.high_next.checked_sub(1)?;
        Some(self.sorted_members[self.high_next])
    }

    /// Lowers `high_level`, and extends the high range to the members that have that load.
    fn start_high_round(&mut self, loads: &MemberLoads) {
        let is_range_empty = self.high_end <= self.high_start;
        if is_range_empty && self.high_start > 0 {
            // All of the most loaded members have been excluded, because none of them has a partition to give up.
            // Continue with the next most loaded member, even if its load is much lower.
            self.high_level = self.load_at(self.high_start - 1, loads);
        } else {
            self.high_level -= 1;
        }

        while self.high_start > 0 && self.load_at(self.high_start - 1, loads) == self.high_level {
            self.high_start -= 1;
        }
        self.high_next = self.high_end;
    }

    /// Returns the load of the member at `position` in `sorted_members`.
    fn load_at(&self, position: usize, loads: &MemberLoads) -> i64 {
        load_to_i64(loads[self.sorted_members[position]])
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
