//! Content-based schema GUIDs, which are the same in every registry.

use super::metadata::SchemaMetadata;
use super::reference::Reference;
use super::rules::RuleSet;
use std::fmt;

/// The MD5 of a schema's text, references, metadata and rules, written as a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guid(pub u128);

impl Guid {
    /// Computes the GUID of a schema in its stored form.
    #[must_use]
    pub fn compute(
        text: &str,
        references: &[Reference],
        metadata: Option<&SchemaMetadata>,
    ) -> Guid {
        let mut hash = md5::Context::new();
        hash.consume(text);

        for reference in references {
            hash.consume(&reference.name);
            hash.consume(&reference.subject);
            hash.consume(reference.version.to_be_bytes());
        }

        if let Some(metadata) = metadata {
            hash.consume([1]);
            for text in metadata.strings_in_hash_order() {
                hash.consume(text);
            }
        }

        Guid(u128::from_be_bytes(hash.finalize().0))
    }

    /// Returns the GUID of this schema with `rules`. With rules, it differs from Confluent Schema Registry's.
    pub(super) fn with_rules(self, rules: Option<&RuleSet>) -> Guid {
        let Some(rules) = rules else {
            return self;
        };

        let mut hash = md5::Context::new();
        hash.consume(self.0.to_be_bytes());
        hash.consume(rules.canonical_text());
        Guid(u128::from_be_bytes(hash.finalize().0))
    }

    /// Parses a GUID in UUID notation.
    #[must_use]
    pub fn parse(text: &str) -> Option<Guid> {
        let digits: String = text.split('-').collect();
        let is_guid = text.len() == 36
            && digits.len() == 32
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_guid {
            return None;
        }

        u128::from_str_radix(&digits, 16).ok().map(Guid)
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = format!("{:032x}", self.0);
        let parts = [
            &digits[..8],
            &digits[8..12],
            &digits[12..16],
            &digits[16..20],
            &digits[20..],
        ];
        f.write_str(&parts.join("-"))
    }
}
