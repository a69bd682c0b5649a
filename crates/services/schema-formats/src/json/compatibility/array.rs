//! Array compatibility. An array has one schema for all items, or one for each leading item and another for the rest.

use super::limits::{ARRAY_LOWER, ARRAY_UPPER};
use super::{Check, Place, Shape, inside};
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// An array's item schemas, independent of the draft syntax.
struct Items<'a> {
    all: Option<&'a Json>,
    first: &'a [Json],
    rest: Option<&'a Json>,
}

fn items(object: &Object) -> Items<'_> {
    match (object.get("prefixItems"), object.get("items")) {
        (Some(Json::Array(first)), rest) => Items { all: None, first, rest },
        (_, Some(Json::Array(first))) => Items { all: None, first, rest: object.get("additionalItems") },
        (_, all) => Items { all, first: &[], rest: None },
    }
}

impl<'a> Check<'a> {
    pub(super) fn array(&mut self, new: (Place<'a>, &'a Object), old: (Place<'a>, &'a Object), path: &str) {
        self.limits(ARRAY_LOWER, ARRAY_UPPER, new.1, old.1, path);
        let is_unique = |object: &Object| object.get("uniqueItems") == Some(&Json::Bool(true));
        if is_unique(new.1) && !is_unique(old.1) {
            self.add("UNIQUE_ITEMS_ADDED", &inside(path, "uniqueItems"), "requires unique items");
        }
        let (readers, writers) = (items(new.1), items(old.1));
        let at = inside(path, "items");
        match (readers.all, writers.all) {
            (Some(reader), Some(writer)) => self.places(new.0.inside(reader), old.0.inside(writer), &at),
            (Some(reader), None) if !matches!(self.reader.shape(new.0.inside(reader)), Shape::Any) => {
                self.add("TYPE_CHANGED", &at, "has a type for all items");
            }
            _ => {}
        }
        let keywords = ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"];
        self.additional(new.0, readers.rest, old.0, writers.rest, keywords, &inside(path, "additionalItems"));
        for index in 0..readers.first.len().max(writers.first.len()) {
            let at = inside(&at, index);
            match (readers.first.get(index), writers.first.get(index)) {
                (Some(reader), Some(writer)) => self.places(new.0.inside(reader), old.0.inside(writer), &at),
                (Some(reader), None) => self.item_added(new.0.inside(reader), old.0, writers.rest, &at),
                (None, Some(writer)) => self.item_removed(old.0.inside(writer), new.0, readers.rest, &at),
                (None, None) => {}
            }
        }
    }

    fn item_added(&mut self, item: Place<'a>, place: Place<'a>, rest: Option<&'a Json>, path: &str) {
        match rest {
            Some(Json::Bool(false)) => {}
            None | Some(Json::Bool(true)) => {
                if !matches!(self.reader.shape(item), Shape::Any) {
                    self.add("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", path, "has a type for an item");
                }
            }
            Some(rest) => self.places(item, place.inside(rest), path),
        }
    }

    fn item_removed(&mut self, item: Place<'a>, place: Place<'a>, rest: Option<&'a Json>, path: &str) {
        match rest {
            None | Some(Json::Bool(true)) => {}
            Some(Json::Bool(false)) => {
                if !matches!(self.writer.shape(item), Shape::Never) {
                    self.add(
                        "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                        path,
                        "has a closed content model and lacks the item",
                    );
                }
            }
            Some(rest) => self.places(place.inside(rest), item, path),
        }
    }
}
