//! Caches compiled patterns, because a function usually gets the same pattern for every row.

/// The number of patterns that a cache holds. One query can use several, and queries share threads.
const CAPACITY: usize = 16;

/// The most recently compiled patterns, each with its text.
pub(super) struct PatternCache<T>(Vec<(String, T)>);

impl<T> PatternCache<T> {
    pub(super) const fn new() -> PatternCache<T> {
        PatternCache(Vec::new())
    }

    /// Returns the compiled form of `text`, or `None` if `compile` fails.
    pub(super) fn get(
        &mut self,
        text: &str,
        compile: impl FnOnce(&str) -> Option<T>,
    ) -> Option<&T> {
        let index = match self.0.iter().position(|(cached, _)| cached == text) {
            Some(index) => index,
            None => {
                self.0.insert(0, (text.to_owned(), compile(text)?));
                self.0.truncate(CAPACITY);
                0
            }
        };

        let (_, compiled) = &self.0[index];
        Some(compiled)
    }
}

#[cfg(test)]
mod tests {
    use super::{CAPACITY, PatternCache};

    #[test]
    fn alternating_patterns_are_compiled_once_and_the_cache_is_bounded() {
        let (mut cache, mut compilations) = (PatternCache::new(), 0);
        for number in [0, 1, 0, 1].into_iter().chain(2..100) {
            let compile = |text: &str| {
                compilations += 1;
                text.parse::<u32>().ok()
            };
            assert_eq!(cache.get(&number.to_string(), compile), Some(&number));
        }
        assert_eq!((compilations, cache.0.len()), (100, CAPACITY));
    }
}
