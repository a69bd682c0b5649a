//! Compatibility of JSON Schema arrays. An array schema has either one schema for all items, or one schema per leading
//! item and another for all remaining items.

use super::limits::{ARRAY_LOWER_LIMITS, ARRAY_UPPER_LIMITS};
use super::object::ContentModel;
use super::{CompatibilityChecker, SchemaShape, Subschema, TypedSchema, child_path};
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// The schemas of an array's items, in a form that is the same for all JSON Schema drafts.
struct Items<'a> {
    uniform_item_schema: Option<Subschema<'a>>,
    prefix_items: Vec<Subschema<'a>>,
    additional_items: Option<Subschema<'a>>,
}

/// Returns the schemas of an array's items. A tuple is written as `prefixItems` followed by `items` since draft
/// 2020-12, and as a list in `items` followed by `additionalItems` before it.
fn item_schemas<'a>(schema: &TypedSchema<'a>) -> Items<'a> {
    let (prefix_items, additional_keyword) = match (
        schema.keywords.get("prefixItems"),
        schema.keywords.get("items"),
    ) {
        (Some(Json::Array(prefix_items)), _) => (prefix_items, "items"),
        (_, Some(Json::Array(prefix_items))) => (prefix_items, "additionalItems"),
        _ => {
            return Items {
                uniform_item_schema: schema.keyword("items"),
                prefix_items: Vec::new(),
                additional_items: None,
            };
        }
    };

    Items {
        uniform_item_schema: None,
        prefix_items: prefix_items.iter().map(|json| schema.child(json)).collect(),
        additional_items: schema.keyword(additional_keyword),
    }
}

impl<'a> CompatibilityChecker<'a> {
    /// Checks that the array schema `new` accepts every array that `old` allows.
    pub(super) fn check_array(&mut self, new: &TypedSchema<'a>, old: &TypedSchema<'a>, path: &str) {
        self.check_limits(
            ARRAY_LOWER_LIMITS,
            ARRAY_UPPER_LIMITS,
            new.keywords,
            old.keywords,
            path,
        );
        self.check_unique_items(new.keywords, old.keywords, path);

        let readers = item_schemas(new);
        let writers = item_schemas(old);
        let items_path = child_path(path, "items");
        if let Some(reader) = readers.uniform_item_schema {
            match writers.uniform_item_schema {
                Some(writer) => self.compare_subschemas(reader, writer, &items_path),
                None => self.check_added_uniform_schema(reader, &items_path),
            }
        }

        self.check_additional_keyword(
            readers.additional_items,
            writers.additional_items,
            ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"],
            &child_path(path, "additionalItems"),
        );

        self.check_prefix_items(&readers, &writers, &items_path);
    }

    /// Compares the items of two tuples by position. An item that only one has is compared with the other's
    /// additional items.
    fn check_prefix_items(&mut self, readers: &Items<'a>, writers: &Items<'a>, items_path: &str) {
        for index in 0..readers.prefix_items.len().max(writers.prefix_items.len()) {
            let path = child_path(items_path, index);
            match (
                readers.prefix_items.get(index),
                writers.prefix_items.get(index),
            ) {
                (Some(reader), Some(writer)) => self.compare_subschemas(*reader, *writer, &path),
                (Some(reader), None) => {
                    self.check_added_item(*reader, writers.additional_items, &path)
                }
                (None, Some(writer)) => {
                    self.check_removed_item(*writer, readers.additional_items, &path)
                }
                (None, None) => {}
            }
        }
    }

    fn check_unique_items(&mut self, new: &Object, old: &Object, path: &str) {
        let is_unique = |object: &Object| object.get("uniqueItems") == Some(&Json::Bool(true));

        if is_unique(new) && !is_unique(old) {
            self.add_incompatibility(
                "UNIQUE_ITEMS_ADDED",
                &child_path(path, "uniqueItems"),
                "requires unique items",
            );
        }
    }

    /// Checks a schema for all items that only the reader has.
    fn check_added_uniform_schema(&mut self, item: Subschema<'a>, path: &str) {
        if !matches!(self.reader.shape(item), SchemaShape::Any) {
            self.add_incompatibility(
                "TYPE_CHANGED",
                path,
                "restricts the type of all array items",
            );
        }
    }

    /// Checks a leading item that only the reader declares. `rest` is the writer's schema for additional items.
    fn check_added_item(&mut self, item: Subschema<'a>, rest: Option<Subschema<'a>>, path: &str) {
        match ContentModel::of_additional(rest) {
            ContentModel::Closed => {}
            ContentModel::Open => {
                if !matches!(self.reader.shape(item), SchemaShape::Any) {
                    self.add_incompatibility(
                        "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
                        path,
                        "restricts the type of the array item",
                    );
                }
            }
            ContentModel::PartiallyOpen(schemas) => {
                for written in schemas {
                    self.compare_subschemas(item, written, path);
                }
            }
        }
    }

    /// Checks a leading item that only the writer declares. `rest` is the reader's schema for additional items.
    fn check_removed_item(&mut self, item: Subschema<'a>, rest: Option<Subschema<'a>>, path: &str) {
        match ContentModel::of_additional(rest) {
            ContentModel::Open => {}
            ContentModel::Closed => {
                if !matches!(self.writer.shape(item), SchemaShape::Never) {
                    self.add_incompatibility(
                        "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                        path,
                        "has a closed content model and lacks the item",
                    );
                }
            }
            ContentModel::PartiallyOpen(schemas) => {
                for allowed in schemas {
                    self.compare_subschemas(allowed, item, path);
                }
            }
        }
    }
}
