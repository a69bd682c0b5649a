//! A set of a session's tokens, as one bit each. Changing it allocates nothing.

const WORD_BITS: usize = u64::BITS as usize;

#[derive(Default)]
pub(super) struct TokenSet(Vec<u64>);

impl TokenSet {
    /// Adds `token`, and returns whether it is new.
    pub(super) fn insert(&mut self, token: usize) -> bool {
        if self.0.len() <= token / WORD_BITS {
            self.0.resize(token / WORD_BITS + 1, 0);
        }

        let word = &mut self.0[token / WORD_BITS];
        let bit = 1 << (token % WORD_BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    pub(super) fn remove(&mut self, token: usize) {
        if let Some(word) = self.0.get_mut(token / WORD_BITS) {
            *word &= !(1 << (token % WORD_BITS));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns the tokens in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().enumerate().flat_map(|(index, &word)| {
            let mut rest = word;

            std::iter::from_fn(move || {
                let bit = (rest != 0).then(|| rest.trailing_zeros() as usize)?;
                rest &= rest - 1;
                Some(index * WORD_BITS + bit)
            })
        })
    }
}

impl FromIterator<usize> for TokenSet {
    fn from_iter<I: IntoIterator<Item = usize>>(tokens: I) -> Self {
        let mut set = Self::default();
        for token in tokens {
            set.insert(token);
        }
        set
    }
}
