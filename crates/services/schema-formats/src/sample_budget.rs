//! Limits the size of a sample value, because a small schema can describe an exponentially large one.

const MAX_VALUES: usize = 2000;
const MAX_DEPTH: usize = 16;

/// The progress of generating one sample.
#[derive(Default)]
pub(crate) struct SampleBudget {
    values: usize,
    /// The identifiers of the types that enclose the current value.
    enclosing: Vec<String>,
}

impl SampleBudget {
    /// Generates a value of the type that `id` identifies. Returns `None` if the type contains itself, or if the sample
    /// is too large.
    pub(crate) fn generate<T>(
        &mut self,
        id: String,
        generate: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        if self.values >= MAX_VALUES
            || self.enclosing.len() >= MAX_DEPTH
            || self.enclosing.contains(&id)
        {
            return None;
        }
        self.values += 1;
        self.enclosing.push(id);
        let value = generate(self);
        self.enclosing.pop();
        value
    }
}
