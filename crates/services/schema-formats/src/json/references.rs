//! Resolves `$ref` within a schema and the subjects that it references. Nothing is ever fetched from a URL or a file.
//!
//! A reference is first resolved as the specification says, against the enclosing `$id`. If that finds nothing, it is
//! looked up by the names of the schema's references, as registries do.

use super::draft::{self, Draft};
use super::schema::{Document, Schema};
use crate::parsing::ValidationError;
use crate::text::percent_decode;
use jsonschema::{Uri, uri};
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Maximum length of a `$ref` chain.
pub(super) const MAX_REF_CHAIN: usize = 100;
/// Maximum length of the URI of a resource. Relative IDs repeat it, so a longer one is ignored.
const MAX_URI_BYTES: usize = 2_000;
/// The dynamic anchor that stands for draft 2019-09's `$recursiveAnchor`.
const RECURSIVE_ANCHOR: &str = "";

/// A subschema, with the index of the resource that contains it.
#[derive(Clone, Copy)]
pub(super) struct Subschema<'a> {
    pub(super) resource: usize,
    pub(super) json: &'a Json,
}

/// A document, or a subschema with an `$id` of its own.
pub(super) struct Resource<'a> {
    pub(super) draft: Draft,
    pub(super) dynamic_anchors: BTreeMap<&'a str, &'a Json>,
    anchors: BTreeMap<&'a str, &'a Json>,
    root: &'a Json,
    uri: Uri<String>,
    document: usize,
}

/// An index of the resources of a schema.
pub(super) struct Resolver<'a> {
    schema: &'a Schema,
    resources: Vec<Resource<'a>>,
    by_uri: BTreeMap<String, usize>,
    /// The resource of each subschema, by its address.
    by_address: BTreeMap<usize, usize>,
    documents: Vec<Subschema<'a>>,
}

/// Returns a number that identifies a subschema for as long as its schema is borrowed.
pub(super) fn address(json: &Json) -> usize {
    std::ptr::from_ref(json).addr()
}

impl<'a> Resolver<'a> {
    pub(super) fn new(schema: &'a Schema) -> Resolver<'a> {
        let mut resolver = Resolver {
            schema,
            resources: Vec::new(),
            by_uri: BTreeMap::new(),
            by_address: BTreeMap::new(),
            documents: Vec::new(),
        };

        for (index, document) in schema.documents.iter().enumerate() {
            resolver.add_document(index, document);
        }
        resolver
    }

    /// Returns the roots of all documents, starting with the schema itself.
    pub(super) fn documents(&self) -> &[Subschema<'a>] {
        &self.documents
    }

    pub(super) fn resource(&self, subschema: Subschema<'a>) -> &Resource<'a> {
        &self.resources[subschema.resource]
    }

    /// Returns the subschema `json`, which is written in the resource with the index `enclosing` or in one within it.
    pub(super) fn locate(&self, enclosing: usize, json: &'a Json) -> Subschema<'a> {
        let resource = self.by_address.get(&address(json)).copied();

        Subschema {
            resource: resource.unwrap_or(enclosing),
            json,
        }
    }

    /// Resolves a reference that appears in `from`.
    pub(super) fn resolve(
        &self,
        from: Subschema<'a>,
        reference: &str,
    ) -> Result<Subschema<'a>, ValidationError> {
        if let Some(target) = self.resolve_by_uri(from, reference) {
            return Ok(target);
        }

        let (document, json) = self
            .schema
            .resolve_by_name(self.resource(from).document, reference)?;
        Ok(self.locate(self.documents[document].resource, json))
    }

    fn resolve_by_uri(&self, from: Subschema<'a>, reference: &str) -> Option<Subschema<'a>> {
        let (name, fragment) = split_fragment(reference);

        let index = match name {
            "" => from.resource,
            _ => {
                let uri = uri::resolve_against(&self.resource(from).uri.borrow(), name).ok()?;
                *self.by_uri.get(uri.as_str())?
            }
        };

        let resource = &self.resources[index];
        let json = match fragment {
            "" => resource.root,
            _ if fragment.starts_with('/') => resource.root.pointer(&percent_decode(fragment))?,
            anchor => resource.anchors.get(anchor).copied()?,
        };
        Some(self.locate(index, json))
    }

    fn add_document(&mut self, index: usize, document: &'a Document) {
        let json = &document.json;
        let draft = Draft::Undeclared.or_declared_by(json);

        let base = uri::from_str("").expect("the empty reference is valid");
        let named = join(&base, &document.name).unwrap_or(base);
        let own_uri = id_of(draft, json).and_then(|id| join(&named, id));

        let resource =
            self.add_resource(own_uri.unwrap_or_else(|| named.clone()), json, draft, index);
        self.by_uri.entry(named.into_string()).or_insert(resource);
        self.documents.push(Subschema { resource, json });

        self.add_subschemas(resource, json);
    }

    fn add_resource(
        &mut self,
        uri: Uri<String>,
        root: &'a Json,
        draft: Draft,
        document: usize,
    ) -> usize {
        let index = self.resources.len();
        self.by_uri.entry(uri.as_str().to_owned()).or_insert(index);

        let mut dynamic_anchors = BTreeMap::new();
        if keyword(draft, root, "$recursiveAnchor") == Some(&Json::Bool(true)) {
            dynamic_anchors.insert(RECURSIVE_ANCHOR, root);
        }

        self.resources.push(Resource {
            draft,
            dynamic_anchors,
            anchors: BTreeMap::new(),
            root,
            uri,
            document,
        });
        index
    }

    /// Indexes `json`, which belongs to the resource `index`, and all subschemas in it. The JSON parser bounds the
    /// depth.
    fn add_subschemas(&mut self, index: usize, json: &'a Json) {
        self.by_address.insert(address(json), index);
        self.resources[index].add_anchors(json);

        for child in draft::subschemas(json) {
            let parent = &self.resources[index];
            let draft = parent.draft.or_declared_by(child);

            let child_index = match id_of(draft, child).and_then(|id| join(&parent.uri, id)) {
                Some(uri) => self.add_resource(uri, child, draft, parent.document),
                None => index,
            };
            self.add_subschemas(child_index, child);
        }
    }
}

impl<'a> Resource<'a> {
    fn add_anchors(&mut self, json: &'a Json) {
        let dynamic = keyword(self.draft, json, "$dynamicAnchor").and_then(Json::as_str);
        if let Some(name) = dynamic {
            self.dynamic_anchors.entry(name).or_insert(json);
        }

        let in_id = id_of(self.draft, json).map(|id| split_fragment(id).1);
        for name in [dynamic, in_id, json["$anchor"].as_str()]
            .into_iter()
            .flatten()
        {
            self.anchors.entry(name).or_insert(json);
        }
    }
}

/// Splits a reference into the part that names a document and its fragment.
pub(super) fn split_fragment(reference: &str) -> (&str, &str) {
    reference.split_once('#').unwrap_or((reference, ""))
}

/// Returns the value of a keyword, if it takes effect in `draft`.
pub(super) fn keyword<'a>(draft: Draft, schema: &'a Json, name: &str) -> Option<&'a Json> {
    let schema = schema.as_object()?;

    schema.get(name).filter(|_| draft.applies(schema, name))
}

fn id_of(draft: Draft, schema: &Json) -> Option<&str> {
    let id = keyword(draft, schema, "$id").or_else(|| keyword(draft, schema, "id"));

    id?.as_str()
}

/// Returns the URI of the document that `reference` names, or `None` if it names none or is invalid.
fn join(base: &Uri<String>, reference: &str) -> Option<Uri<String>> {
    let (name, _) = split_fragment(reference);
    if name.is_empty() {
        return None;
    }

    let uri = uri::resolve_against(&base.borrow(), name).ok()?;
    (uri.as_str().len() <= MAX_URI_BYTES).then_some(uri)
}

impl Schema {
    /// Resolves a `$ref` in the document with the index `from` by the names of the documents. Returns the index of the
    /// target's document, and the target.
    pub(super) fn resolve_by_name(
        &self,
        from: usize,
        reference: &str,
    ) -> Result<(usize, &Json), ValidationError> {
        let (name, fragment) = split_fragment(reference);

        let document = match name {
            "" => from,
            _ => self.find_document(name)?,
        };

        let root = &self.documents[document].json;
        let json = match fragment {
            "" => Some(root),
            _ if fragment.starts_with('/') => root.pointer(&percent_decode(fragment)),
            anchor => find_anchor(root, anchor),
        };

        json.map(|json| (document, json)).ok_or_else(|| {
            ValidationError(format!("cannot resolve $ref: {reference} does not exist"))
        })
    }

    /// Returns the index of the document with this name or `$id`, or else of one whose name is a suffix of `name`.
    fn find_document(&self, name: &str) -> Result<usize, ValidationError> {
        let exact = self.documents.iter().position(|document| {
            document.name == name || document.json["$id"].as_str() == Some(name)
        });

        exact
            .or_else(|| self.find_document_by_suffix(name))
            .ok_or_else(|| {
                ValidationError(format!(
                    "cannot resolve $ref: the schema has no reference named {name}"
                ))
            })
    }

    /// Returns the index of the document whose name is a suffix of the `$ref` target `name`. An exact match is not
    /// enough, because resolving a `$ref` against `$id` puts a base URI in front of the document name.
    fn find_document_by_suffix(&self, name: &str) -> Option<usize> {
        let is_match = |document: &Document| {
            !document.name.is_empty()
                && name.ends_with(&format!("/{}", document.name.trim_start_matches('/')))
        };
        self.documents.iter().position(is_match)
    }
}

fn find_anchor<'a>(json: &'a Json, anchor: &str) -> Option<&'a Json> {
    let is_match = |name: &str| {
        json.get(name)
            .and_then(Json::as_str)
            .map(|id| id.trim_start_matches('#'))
            == Some(anchor)
    };
    if is_match("$anchor") || is_match("$id") {
        return Some(json);
    }

    match json {
        Json::Array(items) => items.iter().find_map(|item| find_anchor(item, anchor)),
        Json::Object(object) => object.values().find_map(|value| find_anchor(value, anchor)),
        _ => None,
    }
}
