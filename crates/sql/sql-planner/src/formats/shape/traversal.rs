//! The state and the limits of a walk through a schema.

use crate::formats::shape::tree::SchemaShape;

/// Maximum nesting depth. Anything deeper is read as JSON text.
pub(super) const MAX_DEPTH: usize = 32;

/// Maximum number of nodes in an expanded schema. Larger schemas are rejected, because a few named types that refer to
/// each other can expand to billions of nodes.
pub(super) const MAX_NODES: usize = 100_000;

/// Reads a numeric attribute, which may be quoted.
pub(super) fn numeric_attribute(attribute: &serde_json::Value, name: &str) -> Option<u32> {
    match attribute.get(name)? {
        serde_json::Value::String(text) => text.parse().ok(),
        number => u32::try_from(number.as_u64()?).ok(),
    }
}

/// Traversal state that limits the depth and size of a schema.
#[derive(Default)]
pub(super) struct SchemaTraversal {
    /// The ancestors of the current node, each with its type name if it has one.
    pub(super) ancestors: Vec<Option<String>>,
    pub(super) node_count: usize,
}

impl SchemaTraversal {
    /// Calls `visit` to convert a nested type of the schema. Returns `SchemaShape::Json` instead if the type is
    /// recursive or the depth or size limit has been reached.
    pub(super) fn enter(
        &mut self,
        name: Option<&str>,
        visit: impl FnOnce(&mut SchemaTraversal) -> SchemaShape,
    ) -> SchemaShape {
        self.node_count += 1;
        let is_recursive =
            name.is_some() && self.ancestors.iter().any(|outer| outer.as_deref() == name);
        if is_recursive || self.ancestors.len() == MAX_DEPTH || self.node_count > MAX_NODES {
            return SchemaShape::Json;
        }

        self.ancestors.push(name.map(str::to_owned));
        let shape = visit(self);
        self.ancestors.pop();
        shape
    }
}
