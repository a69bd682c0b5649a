//! The columns of a materialized view, and their stored form.

/// A column of a view as bounded queries see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewColumn {
    /// The name as PostgreSQL spells it. It need not be unique.
    pub name: String,
    /// The position in [`crate::source::Source::fields`] of the column that holds the value in a record.
    pub field: usize,
    /// The Arrow type, as text.
    pub exact_type: String,
}

impl ViewColumn {
    /// Formats columns as the value of the option `VIEW_COLUMNS`: a JSON array of `[name, field, type]`.
    pub(crate) fn format_all(columns: &[ViewColumn]) -> String {
        let triples: Vec<_> = columns
            .iter()
            .map(|column| (&column.name, column.field, &column.exact_type))
            .collect();

        serde_json::to_string(&triples).expect("strings and numbers should serialize to JSON")
    }

    /// Reverses [`ViewColumn::format_all`] for a source with `field_count` declared columns.
    pub(crate) fn parse_all(text: &str, field_count: usize) -> Option<Vec<ViewColumn>> {
        let triples: Vec<(String, usize, String)> = serde_json::from_str(text).ok()?;

        let mut columns = Vec::new();
        for (name, field, exact_type) in triples {
            if field >= field_count {
                return None;
            }
            columns.push(ViewColumn {
                name,
                field,
                exact_type,
            });
        }
        Some(columns)
    }
}
