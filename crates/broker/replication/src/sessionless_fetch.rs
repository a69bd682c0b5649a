//! Remembers the partitions of a consumer that fetches without a session, as librdkafka and Sarama do.
//!
//! Such a consumer lists all of its partitions in every request, and expects all of them in the response. It usually
//! lists the same ones again, and has everything of most. As in a [fetch session](crate::FetchSession), those *idle*
//! partitions are not read again until they report a change. The response repeats their last offsets.

use crate::{FetchContext, PartitionKey, PartitionRequest, PartitionToRead};
use types::Offset;

/// The offsets that a response reports for a partition without new records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdleOffsets {
    /// The high watermark.
    pub high_watermark: Offset,
    /// The last stable offset.
    pub last_stable_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
}

/// A partition of the latest request.
#[derive(Debug)]
pub struct ListedPartition {
    /// The partition.
    pub key: PartitionKey,
    request: PartitionRequest,
    /// The result of the last read, if it still holds. `None` if the partition must be read.
    pub idle: Option<IdleOffsets>,
}

/// The partitions that a consumer lists in each of its requests.
#[derive(Debug)]
pub struct SessionlessFetch {
    context: FetchContext,
    /// The partitions in the order of the first request. The index of a partition is its token.
    partitions: Vec<ListedPartition>,
    /// All tokens, ordered by the keys of their partitions.
    tokens_by_key: Vec<usize>,
    /// All tokens, in the order of the latest request.
    request_order: Vec<usize>,
}

impl SessionlessFetch {
    /// Remembers a first request. Returns `None` if it lists a partition twice, because a partition reports its
    /// changes with only one token.
    #[must_use]
    pub fn new(
        context: FetchContext,
        requested: &[(PartitionKey, PartitionRequest)],
    ) -> Option<Self> {
        let key_of = |token: usize| &requested[token].0;
        let request_order = Vec::from_iter(0..requested.len());

        let mut tokens_by_key = request_order.clone();
        tokens_by_key.sort_unstable_by_key(|token| key_of(*token));

        let mut neighbors = tokens_by_key.windows(2);
        if neighbors.any(|pair| key_of(pair[0]) == key_of(pair[1])) {
            return None;
        }

        let partitions = requested.iter().map(|(key, request)| ListedPartition {
            key: key.clone(),
            request: *request,
            idle: None,
        });

        Some(Self {
            context,
            partitions: partitions.collect(),
            tokens_by_key,
            request_order,
        })
    }

    /// Applies the next request, if it has the same context and lists the same partitions in any order. Otherwise
    /// returns false, and changes nothing.
    #[must_use]
    pub fn repeat(
        &mut self,
        context: FetchContext,
        requested: &[(PartitionKey, PartitionRequest)],
    ) -> bool {
        if context != self.context {
            return false;
        }

        let Some(request_order) = self.find_tokens(requested) else {
            return false;
        };

        for (token, (_, request)) in request_order.iter().zip(requested) {
            let partition = &mut self.partitions[*token];
            if partition.request != *request {
                partition.request = *request;
                partition.idle = None;
            }
        }

        self.request_order = request_order;
        true
    }

    /// Returns the token of each requested partition, or `None` unless the request lists every known partition once.
    fn find_tokens(&self, requested: &[(PartitionKey, PartitionRequest)]) -> Option<Vec<usize>> {
        let count = self.partitions.len();
        if requested.len() != count {
            return None;
        }

        let mut tokens = Vec::with_capacity(count);
        let mut is_listed = vec![false; count];

        // librdkafka only rotates its list, so a partition usually follows the same one as before.
        let mut expected = 0;
        for (key, _) in requested {
            let token = if self.partitions[expected].key == *key {
                expected
            } else {
                self.search(key)?
            };

            if is_listed[token] {
                return None;
            }

            is_listed[token] = true;
            tokens.push(token);
            expected = if token + 1 == count { 0 } else { token + 1 };
        }

        Some(tokens)
    }

    fn search(&self, key: &PartitionKey) -> Option<usize> {
        let compare = |token: &usize| self.partitions[*token].key.cmp(key);
        let index = self.tokens_by_key.binary_search_by(compare).ok()?;

        Some(self.tokens_by_key[index])
    }

    /// Returns the partitions with their tokens, in the order of the latest request.
    pub fn listed_partitions(&self) -> impl Iterator<Item = (usize, &ListedPartition)> {
        let tokens = self.request_order.iter();
        tokens.map(|token| (*token, &self.partitions[*token]))
    }

    /// Returns the partitions that are not idle, in the order of the latest request.
    #[must_use]
    pub fn active_partitions(&self) -> Vec<PartitionToRead> {
        self.listed_partitions()
            .filter(|(_, partition)| partition.idle.is_none())
            .map(|(token, _)| self.to_read(token))
            .collect()
    }

    /// Activates the partitions that have reported a change, and returns those that were idle.
    pub fn activate(&mut self, tokens: &[usize]) -> Vec<PartitionToRead> {
        let mut activated = Vec::new();

        for token in tokens {
            if self.partitions[*token].idle.take().is_some() {
                activated.push(self.to_read(*token));
            }
        }

        activated
    }

    /// Records that the consumer has everything of a partition, which will report its next change.
    pub fn set_idle(&mut self, token: usize, offsets: IdleOffsets) {
        self.partitions[token].idle = Some(offsets);
    }

    fn to_read(&self, token: usize) -> PartitionToRead {
        let partition = &self.partitions[token];

        PartitionToRead {
            key: partition.key.clone(),
            request: partition.request,
            token,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Isolation, SessionTopic};
    use types::Uuid;

    const CONTEXT: FetchContext = FetchContext {
        follower: None,
        isolation: Isolation::ReadUncommitted,
        acl_version: 0,
    };
    const OFFSETS: IdleOffsets = IdleOffsets {
        high_watermark: Offset::ZERO,
        last_stable_offset: Offset::ZERO,
        log_start: Offset::ZERO,
    };

    fn request(indexes: &[i32]) -> Vec<(PartitionKey, PartitionRequest)> {
        let request = PartitionRequest {
            fetch_offset: 0,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            bytes_max: 100,
            log_start: -1,
        };

        let keys = indexes.iter().map(|&index| PartitionKey {
            topic: SessionTopic::Id(Uuid(9)),
            index,
        });
        keys.map(|key| (key, request)).collect()
    }

    fn all_idle(indexes: &[i32]) -> SessionlessFetch {
        let mut fetch = SessionlessFetch::new(CONTEXT, &request(indexes)).unwrap();
        (0..indexes.len()).for_each(|token| fetch.set_idle(token, OFFSETS));
        fetch
    }

    fn active(fetch: &SessionlessFetch) -> Vec<i32> {
        Vec::from_iter(fetch.active_partitions().iter().map(|one| one.key.index))
    }

    #[test]
    fn only_changed_partitions_are_read_in_the_order_of_the_request() {
        let mut fetch = all_idle(&[7, 3, 5, 1]);

        let mut shuffled = request(&[5, 1, 3, 7]);
        shuffled[0].1.fetch_offset = 10;
        assert!(fetch.repeat(CONTEXT, &shuffled));
        assert_eq!(active(&fetch), [5]);

        let activated = fetch.activate(&[0, 2]);
        assert_eq!(
            Vec::from_iter(activated.iter().map(|one| one.key.index)),
            [7]
        );
        assert_eq!(active(&fetch), [5, 7]);

        let listed = fetch.listed_partitions().map(|(_, one)| one.key.index);
        assert_eq!(Vec::from_iter(listed), [5, 1, 3, 7]);
    }

    #[test]
    fn other_partitions_or_changed_acls_are_not_a_repetition() {
        let mut fetch = all_idle(&[1, 2, 3]);

        for indexes in [&[1, 2][..], &[1, 2, 3, 4], &[1, 2, 4], &[1, 2, 2]] {
            assert!(!fetch.repeat(CONTEXT, &request(indexes)), "{indexes:?}");
        }

        let with_new_acls = FetchContext {
            acl_version: 1,
            ..CONTEXT
        };
        assert!(!fetch.repeat(with_new_acls, &request(&[1, 2, 3])));
    }

    #[test]
    fn request_with_a_duplicate_partition_is_not_remembered() {
        assert!(SessionlessFetch::new(CONTEXT, &request(&[1, 2, 1])).is_none());
    }
}
