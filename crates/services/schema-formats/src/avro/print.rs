//! Prints a schema byte for byte as Avro's Java library does, because registries look up schemas by this text.

use super::schema::{Field, MAX_DEPTH, Name, NamedType, NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::text::write_json;
use serde_json::{Map, Value as Json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrintStyle {
    /// The form in which the schema registry stores the schema.
    Registered,
    /// With custom attributes sorted by name.
    Normalized,
    /// With referenced types inlined.
    Resolved,
}

pub(super) fn print(schema: &Schema, style: PrintStyle) -> String {
    let omitted_type_count = if style == PrintStyle::Resolved {
        0
    } else {
        schema.imported_type_count
    };
    let is_type_printed = (0..schema.names.len())
        .map(|index| index < omitted_type_count)
        .collect();

    let mut printer = Printer {
        schema,
        sort_attributes: style == PrintStyle::Normalized,
        is_type_printed,
        depth: 0,
        out: String::new(),
    };
    printer.write_node(&schema.root, None);
    printer.out
}

struct Printer<'a> {
    schema: &'a Schema,
    sort_attributes: bool,
    /// For each named type, whether its definition has already been printed. Later uses of the type print only its
    /// name.
    is_type_printed: Vec<bool>,
    /// The current nesting depth of named types.
    depth: usize,
    out: String,
}

impl Printer<'_> {
    fn write_node(&mut self, node: &TypeNode, space: Option<&str>) {
        match &node.kind {
            TypeKind::Union(branches) => self.write_list(branches, |printer, branch| {
                printer.write_node(branch, space)
            }),
            TypeKind::Named(index) => self.write_named(*index, space),
            TypeKind::Array(items) => self.write_container("array", "items", items, node, space),
            TypeKind::Map(values) => self.write_container("map", "values", values, node, space),
            _ if node.attributes.is_empty() => self.write_string(&node.name(self.schema)),
            _ => {
                self.out.push_str("{\"type\":");
                self.write_string(&node.name(self.schema));
                self.write_attributes(&node.attributes);
                self.out.push('}');
            }
        }
    }

    fn write_container(
        &mut self,
        kind: &str,
        part: &str,
        inner: &TypeNode,
        node: &TypeNode,
        space: Option<&str>,
    ) {
        self.out
            .push_str(&format!("{{\"type\":\"{kind}\",\"{part}\":"));
        self.write_node(inner, space);
        self.write_attributes(&node.attributes);
        self.out.push('}');
    }

    /// Writes the definition of a named type at its first use, and only its name afterward.
    fn write_named(&mut self, index: usize, space: Option<&str>) {
        let schema = self.schema;
        let named = &schema.names[index];

        // Print only the name if the type was printed before or is nested too deeply. The depth check is needed because
        // inlining referenced schemas can exceed the depth that the parser allows in one schema.
        if self.depth > MAX_DEPTH || self.is_type_printed[index] {
            self.write_string(&name_in_namespace(&named.name, space));
            return;
        }
        self.is_type_printed[index] = true;

        self.depth += 1;
        self.write_kind_and_name(named, space);
        self.write_doc(named.doc.as_deref());
        self.write_body(named);
        self.write_attributes(&named.attributes);

        let aliases: Vec<String> = named
            .aliases
            .iter()
            .map(|alias| name_in_namespace(alias, named.name.namespace.as_deref()))
            .collect();
        self.write_aliases(&aliases);
        self.out.push('}');
        self.depth -= 1;
    }

    /// Opens the definition of a named type. Omits the namespace if it is the enclosing one, `space`.
    fn write_kind_and_name(&mut self, named: &NamedType, space: Option<&str>) {
        let kind = match &named.body {
            NamedTypeBody::Record {
                is_error: false, ..
            } => "record",
            NamedTypeBody::Record { is_error: true, .. } => "error",
            NamedTypeBody::Enum { .. } => "enum",
            NamedTypeBody::Fixed { .. } => "fixed",
        };
        self.out
            .push_str(&format!("{{\"type\":\"{kind}\",\"name\":"));
        self.write_string(&named.name.name);

        if named.name.namespace.as_deref() != space {
            self.out.push_str(",\"namespace\":");
            self.write_string(named.name.namespace.as_deref().unwrap_or_default());
        }
    }

    fn write_body(&mut self, named: &NamedType) {
        match &named.body {
            NamedTypeBody::Record { fields, .. } => {
                self.out.push_str(",\"fields\":");
                self.write_list(fields, |printer, field| {
                    printer.write_field(field, named.name.namespace.as_deref())
                });
            }
            NamedTypeBody::Enum { symbols, default } => {
                self.out.push_str(",\"symbols\":");
                self.write_list(symbols, |printer, symbol| printer.write_string(symbol));
                if let Some(default) = default {
                    self.out.push_str(",\"default\":");
                    self.write_string(default);
                }
            }
            NamedTypeBody::Fixed { size } => self.out.push_str(&format!(",\"size\":{size}")),
        }
    }

    fn write_field(&mut self, field: &Field, space: Option<&str>) {
        self.out.push_str("{\"name\":");
        self.write_string(&field.name);
        self.out.push_str(",\"type\":");
        self.write_node(&field.node, space);
        self.write_doc(field.doc.as_deref());

        if let Some(default) = &field.default {
            self.out.push_str(",\"default\":");
            write_json(&mut self.out, default, false);
        }
        if let Some(order) = &field.order {
            self.out.push_str(",\"order\":");
            self.write_string(order);
        }
        self.write_aliases(&field.aliases);
        self.write_attributes(&field.attributes);
        self.out.push('}');
    }

    fn write_doc(&mut self, doc: Option<&str>) {
        if let Some(doc) = doc {
            self.out.push_str(",\"doc\":");
            self.write_string(doc);
        }
    }

    fn write_aliases(&mut self, aliases: &[String]) {
        if !aliases.is_empty() {
            self.out.push_str(",\"aliases\":");
            self.write_list(aliases, |printer, alias| printer.write_string(alias));
        }
    }

    fn write_attributes(&mut self, attributes: &Map<String, Json>) {
        let mut attributes: Vec<(&String, &Json)> = attributes.iter().collect();
        if self.sort_attributes {
            attributes.sort_by_key(|(name, _)| *name);
        }
        for (name, value) in attributes {
            self.out.push(',');
            self.write_string(name);
            self.out.push(':');
            write_json(&mut self.out, value, self.sort_attributes);
        }
    }

    fn write_list<T>(&mut self, items: &[T], mut print: impl FnMut(&mut Self, &T)) {
        self.out.push('[');
        for (index, item) in items.iter().enumerate() {
            if index > 0 {
                self.out.push(',');
            }
            print(self, item);
        }
        self.out.push(']');
    }

    fn write_string(&mut self, text: &str) {
        write_json(&mut self.out, &Json::String(text.to_owned()), false);
    }
}

/// Returns a type's name as written within the namespace `space`.
fn name_in_namespace(name: &Name, space: Option<&str>) -> String {
    if name.namespace.is_none() || name.namespace.as_deref() == space {
        name.name.clone()
    } else {
        name.full_name()
    }
}
