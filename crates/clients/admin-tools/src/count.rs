//! A count that may be inexact or unknown.

/// What is known about a number of records or bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Count {
    /// No part of the number is known.
    #[default]
    Unknown,
    /// The number itself.
    Exact(u64),
    /// An upper bound, such as a difference of offsets.
    AtMost(u64),
    /// A sum that lacks some of its terms.
    AtLeast(u64),
    /// A sum of upper bounds that lacks some of its terms, and so is no bound.
    About(u64),
}

impl Count {
    /// Sums values, of which `None` is unknown and a negative one counts as 0. The sum of no values is unknown.
    pub fn sum(values: impl IntoIterator<Item = Option<i64>>) -> Count {
        let mut known = Count::Unknown;
        let mut has_unknown = false;
        for value in values {
            match value {
                None => has_unknown = true,
                Some(value) => {
                    let sum = known.complete().unwrap_or(0);
                    known = Count::Exact(sum.saturating_add(value.max(0).unsigned_abs()));
                }
            }
        }

        if has_unknown {
            known.plus_unknown()
        } else {
            known
        }
    }

    /// Returns the count after an unknown number is added to it.
    #[must_use]
    pub fn plus_unknown(self) -> Count {
        match self {
            Count::Exact(number) => Count::AtLeast(number),
            Count::AtMost(number) => Count::About(number),
            Count::Unknown | Count::AtLeast(_) | Count::About(_) => self,
        }
    }

    /// Returns the number if nothing is missing from it. It may be an upper bound.
    #[must_use]
    pub fn complete(self) -> Option<u64> {
        match self {
            Count::Exact(number) | Count::AtMost(number) => Some(number),
            Count::Unknown | Count::AtLeast(_) | Count::About(_) => None,
        }
    }

    /// Formats the count for a table, such as `>=5`. An unknown count is a dash.
    pub fn cell(self, format: impl Fn(u64) -> String) -> String {
        match self {
            Count::Unknown => "-".to_owned(),
            Count::Exact(number) => format(number),
            Count::AtMost(number) => format!("<={}", format(number)),
            Count::AtLeast(number) => format!(">={}", format(number)),
            Count::About(number) => format!("~{}", format(number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Count;

    #[test]
    fn incomplete_sum_is_marked_as_a_lower_bound() {
        let shown = |values: &[Option<i64>]| {
            let sum = Count::sum(values.iter().copied());
            (sum.cell(|sum| sum.to_string()), sum.complete())
        };
        assert_eq!(shown(&[Some(2), Some(3)]), ("5".to_owned(), Some(5)));
        assert_eq!(shown(&[Some(2), None]), (">=2".to_owned(), None));
        assert_eq!(shown(&[None]), ("-".to_owned(), None));
        assert_eq!(Count::AtMost(2).plus_unknown(), Count::About(2));
    }
}
