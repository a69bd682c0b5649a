//! The versions of a subject, and how a request selects one.

use super::RegistryError;
use super::guid::Guid;
use super::metadata::SchemaMetadata;
use super::reference::{LATEST_VERSION, Reference};
use super::rules::RuleSet;
use crate::schema::SchemaType;
use std::sync::OnceLock;
use types::Timestamp;

/// A version of a subject.
#[derive(Clone, Debug, PartialEq)]
pub struct SchemaVersion {
    /// The subject name. It has a context prefix unless the subject is in the default context.
    pub subject: String,
    /// The version number, starting at 1.
    pub version: i32,
    /// The schema ID, unique within the context.
    pub id: i32,
    /// The schema type.
    pub kind: SchemaType,
    /// The schema's references.
    pub references: Vec<Reference>,
    /// The schema's metadata.
    pub metadata: Option<SchemaMetadata>,
    /// The schema's rules.
    pub rules: Option<RuleSet>,
    /// The schema text.
    pub text: String,
    /// Whether the version is soft-deleted.
    pub is_deleted: bool,
    /// The hash of the schema's content.
    pub guid: Guid,
    /// The timestamp of the version's record.
    pub timestamp: Timestamp,
    pub(super) printed_text_digest: PrintedTextDigest,
}

/// A cached digest of the text that this registry would store for a version. It saves a lookup from parsing all of a
/// subject's versions again.
#[derive(Clone, Debug, Default)]
pub(super) struct PrintedTextDigest(OnceLock<md5::Digest>);

impl PrintedTextDigest {
    /// Returns the digest, or `None` if `print` fails. A failure is not cached, because a reference may arrive later.
    pub(super) fn get_or_compute(
        &self,
        print: impl FnOnce() -> Option<String>,
    ) -> Option<md5::Digest> {
        if let Some(digest) = self.0.get() {
            return Some(*digest);
        }

        let digest = md5::compute(print()?);
        Some(*self.0.get_or_init(|| digest))
    }
}

/// The cache does not distinguish versions.
impl PartialEq for PrintedTextDigest {
    fn eq(&self, _: &PrintedTextDigest) -> bool {
        true
    }
}

/// A version selector in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionSelector {
    /// The highest version that is not deleted.
    Latest,
    /// A specific version number.
    Number(i32),
}

impl VersionSelector {
    /// Parses `latest`, -1 or a positive number.
    ///
    /// # Errors
    /// Returns an error for anything else.
    pub fn parse(text: &str) -> Result<VersionSelector, RegistryError> {
        match text.parse() {
            _ if text == "latest" => Ok(VersionSelector::Latest),
            Ok(LATEST_VERSION) => Ok(VersionSelector::Latest),
            Ok(number @ 1..) => Ok(VersionSelector::Number(number)),
            _ => Err(RegistryError::new(
                42202,
                format!(
                    "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] and the string \"latest\""
                ),
            )),
        }
    }
}
