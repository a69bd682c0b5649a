//! A seeded random number generator. State machines must use no other source of randomness, so that a run can be
//! reproduced from its seed.

/// xoshiro256** (Blackman and Vigna, 2018), seeded through SplitMix64. Not for secrets.
#[derive(Clone, Debug)]
pub struct SeededRng {
    state: [u64; 4],
}

impl SeededRng {
    /// Creates a generator. The same seed always produces the same sequence.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut splitmix_state = seed;

        Self {
            state: std::array::from_fn(|_| splitmix64(&mut splitmix_state)),
        }
    }

    /// Returns the next 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        let s = &mut self.state;
        let result = s[1].wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let t = s[1] << 17;
        s[2] ^= s[0];
        s[3] ^= s[1];
        s[1] ^= s[2];
        s[0] ^= s[3];
        s[2] ^= t;
        s[3] = s[3].rotate_left(45);
        result
    }

    /// Returns a number below `bound`, without modulo bias.
    ///
    /// # Panics
    ///
    /// Panics if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "the bound must be greater than 0");

        // Reject the incomplete last multiple of `bound`, which would favor small results.
        let unbiased_end = u64::MAX - (u64::MAX % bound);
        loop {
            let value = self.next_u64();
            if value < unbiased_end {
                return value % bound;
            }
        }
    }
}

/// Advances a SplitMix64 generator and returns its next output.
fn splitmix64(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);

    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests;
