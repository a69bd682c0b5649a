//! Determines the type of a file in a log directory from its name.

use clap::ValueEnum;
use std::path::Path;

/// The file types in a Kafka log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Record batches.
    Segment,
    /// A snapshot of the metadata log, stored as record batches.
    MetadataSnapshot,
    OffsetIndex,
    TimeIndex,
    TxnIndex,
    ProducerSnapshot,
    /// Line-based text or JSON.
    Text,
}

/// Returns the file's type, ignoring `.deleted`, `.swap`, `.cleaned` and `.part` suffixes.
pub(super) fn kind_of(path: &Path) -> Option<Kind> {
    let mut name = path.file_name()?.to_str()?;
    for suffix in [".deleted", ".swap", ".cleaned", ".part"] {
        name = name.strip_suffix(suffix).unwrap_or(name);
    }
    match name.rsplit_once('.').map_or(name, |(_, extension)| extension) {
        "log" => Some(Kind::Segment),
        "checkpoint" => Some(Kind::MetadataSnapshot),
        "index" => Some(Kind::OffsetIndex),
        "timeindex" => Some(Kind::TimeIndex),
        "txnindex" => Some(Kind::TxnIndex),
        "snapshot" => Some(Kind::ProducerSnapshot),
        "metadata" | "properties" | "quorum-state" | "leader-epoch-checkpoint" | "kafka_cleanshutdown" => {
            Some(Kind::Text)
        }
        other if other.ends_with("-checkpoint") => Some(Kind::Text),
        _ => None,
    }
}

/// Returns the base offset in a segment's file name, or 0 if there is none.
pub(super) fn base_offset(path: &Path) -> i64 {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let digits: String = name.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or(0)
}

/// The kind of records in a file's batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Content {
    /// Client keys and values
    Plain,
    /// Controller records, as in `__cluster_metadata`
    Metadata,
    /// Groups and committed offsets, as in `__consumer_offsets`
    Offsets,
    /// Transactions, as in `__transaction_state`
    Transactions,
    /// Share group state, as in `__share_group_state`
    ShareState,
}

/// Infers the type of a file's records from its directory name.
pub(super) fn content_of(path: &Path) -> Content {
    if kind_of(path) == Some(Kind::MetadataSnapshot) {
        return Content::Metadata;
    }
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let folder = absolute.parent().and_then(Path::file_name).unwrap_or_default().to_string_lossy();
    match folder.rsplit_once('-').map_or("", |(topic, _)| topic) {
        "__cluster_metadata" => Content::Metadata,
        "__consumer_offsets" => Content::Offsets,
        "__transaction_state" => Content::Transactions,
        "__share_group_state" => Content::ShareState,
        _ => Content::Plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_type_is_inferred_from_name() {
        let kind = |name: &str| kind_of(Path::new(name));
        assert_eq!(kind("a-0/00000000000000000042.log"), Some(Kind::Segment));
        assert_eq!(kind("00000000000000000042.log.deleted"), Some(Kind::Segment));
        assert_eq!(kind("00000000000000000000-0000000000.checkpoint"), Some(Kind::MetadataSnapshot));
        assert_eq!(kind("leader-epoch-checkpoint"), Some(Kind::Text));
        assert_eq!(kind("recovery-point-offset-checkpoint"), Some(Kind::Text));
        assert_eq!(kind(".kafka_cleanshutdown"), Some(Kind::Text));
        assert_eq!(kind("quorum-state"), Some(Kind::Text));
        assert_eq!(kind("picture.png"), None);
        assert_eq!(base_offset(Path::new("x/00000000000000000042.index.deleted")), 42);
        for (folder, content) in [
            ("__cluster_metadata-0", Content::Metadata),
            ("__consumer_offsets-49", Content::Offsets),
            ("__transaction_state-7", Content::Transactions),
            ("__share_group_state-0", Content::ShareState),
            ("offsets-0", Content::Plain),
        ] {
            assert_eq!(content_of(&Path::new("/d").join(folder).join("00000000000000000000.log")), content);
        }
        assert_eq!(content_of(Path::new("/d/00000000000000000000-0000000000.checkpoint")), Content::Metadata);
    }
}
