//! Compatibility of JSON Schema arrays. An array schema has either one schema for all items, or one schema per leading
//! item and another for all remaining items.

use super::limits::{ARRAY_LOWER_LIMITS, ARRAY_UPPER_LIMITS};
use super::{CompatibilityChecker, SchemaShape, Subschema, child_path};
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// The schemas of an array's items, in a form that is the same for all JSON Schema drafts.
struct Items<'a> {
    uniform_item_schema: Option<&'a Json>,
    prefix_items: &'a [Json],
    additional_items: Option<&'a Json>,
}

fn item_schemas(object: &Object) -> Items<'_> {
    match (object.get("prefixItems"), object.get("items")) {
        (Some(Json::Array(prefix_items)), additional_items) => Items {
            uniform_item_schema: None,
            prefix_items,
            additional_items,
        },
        (_, Some(Json::Array(prefix_items))) => Items {
            uniform_item_schema: None,
            prefix_items,
            additional_items: object.get("additionalItems"),
        },
        (_, uniform_item_schema) => Items {
            uniform_item_schema,
            prefix_items: &[],
            additional_items: None,
        },
    }
}

impl<'a> CompatibilityChecker<'a> {
    pub(super) fn check_array(
        &mut self,
        new: (Subschema<'a>, &'a Object),
        old: (Subschema<'a>, &'a Object),
        path: &str,
    ) {
        self.check_limits(ARRAY_LOWER_LIMITS, ARRAY_UPPER_LIMITS, new.1, old.1, path);
        let is_unique = |object: &Object| object.get("uniqueItems") == Some(&Json::Bool(true));
        if is_unique(new.1) && !is_unique(old.1) {
            self.add_incompatibility(
                "UNIQUE_ITEMS_ADDED",
                &child_path(path, "uniqueItems"),
                "requires unique items",
            );
        }
        let (readers, writers) = (item_schemas(new.1), item_schemas(old.1));
        let at = child_path(path, "items");
        match (readers.uniform_item_schema, writers.uniform_item_schema) {
            (Some(reader), Some(writer)) => {
                self.compare_subschemas(new.0.child(reader), old.0.child(writer), &at)
            }
            (Some(reader), None)
                if !matches!(self.reader.shape(new.0.child(reader)), SchemaShape::Any) =>
            {
                self.add_incompatibility(
                    "TYPE_CHANGED",
                    &at,
                    "restricts the type of all array items",
                );
            }
            _ => {}
        }
        let keywords = ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"];
        self.check_additional_keyword(
            new.0,
            readers.additional_items,
            old.0,
            writers.additional_items,
            keywords,
            &child_path(path, "additionalItems"),
        );
        for index in 0..readers.prefix_items.len().max(writers.prefix_items.len()) {
            let at = child_path(&at, index);
            match (
                readers.prefix_items.get(index),
                writers.prefix_items.get(index),
            ) {
                (Some(reader), Some(writer)) => {
                    self.compare_subschemas(new.0.child(reader), old.0.child(writer), &at)
                }
                (Some(reader), None) => {
                    self.check_added_item(new.0.child(reader), old.0, writers.additional_items, &at)
                }
                (None, Some(writer)) => self.check_removed_item(
                    old.0.child(writer),
                    new.0,
                    readers.additional_items,
                    &at,
                ),
                (None, None) => {}
            }
        }
    }

    fn check_added_item(
        &mut self,
        item: Subschema<'a>,
        subschema: Subschema<'a>,
        rest: Option<&'a Json>,
        path: &str,
    ) {
        match rest {
            Some(Json::Bool(false)) => {}
            None | Some(Json::Bool(true)) => {
                if !matches!(self.reader.shape(item), SchemaShape::Any) {
                    self.add_incompatibility(
                        "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
                        path,
                        "restricts the type of the array item",
                    );
                }
            }
            Some(rest) => self.compare_subschemas(item, subschema.child(rest), path),
        }
    }

    fn check_removed_item(
        &mut self,
        item: Subschema<'a>,
        subschema: Subschema<'a>,
        rest: Option<&'a Json>,
        path: &str,
    ) {
        match rest {
            None | Some(Json::Bool(true)) => {}
            Some(Json::Bool(false)) => {
                if !matches!(self.writer.shape(item), SchemaShape::Never) {
                    self.add_incompatibility(
                        "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                        path,
                        "has a closed content model and lacks the item",
                    );
                }
            }
            Some(rest) => self.compare_subschemas(subschema.child(rest), item, path),
        }
    }
}
