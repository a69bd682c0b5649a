//! Determines the type of a file in a log directory from its name.

use clap::ValueEnum;
use std::path::Path;

/// The file types in a Kafka log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileKind {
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
pub(super) fn file_kind(path: &Path) -> Option<FileKind> {
    let mut name = path.file_name()?.to_str()?;
    for suffix in [".deleted", ".swap", ".cleaned", ".part"] {
        name = name.strip_suffix(suffix).unwrap_or(name);
    }

    // Some files, such as `quorum-state`, have no extension and are recognized by their whole name.
    let extension = match name.rsplit_once('.') {
        Some((_, extension)) => extension,
        None => name,
    };

    match extension {
        "log" => Some(FileKind::Segment),
        "checkpoint" => Some(FileKind::MetadataSnapshot),
        "index" => Some(FileKind::OffsetIndex),
        "timeindex" => Some(FileKind::TimeIndex),
        "txnindex" => Some(FileKind::TxnIndex),
        "snapshot" => Some(FileKind::ProducerSnapshot),
        "metadata"
        | "properties"
        | "quorum-state"
        | "leader-epoch-checkpoint"
        | "kafka_cleanshutdown" => Some(FileKind::Text),
        other if other.ends_with("-checkpoint") => Some(FileKind::Text),
        _ => None,
    }
}

/// Returns the base offset in a segment's file name, or 0 if there is none.
pub(super) fn base_offset(path: &Path) -> i64 {
    let name = path
        .file_name()
        .and_then(|name| name.to_str())
        .unwrap_or_default();
    let digits: String = name.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().unwrap_or(0)
}

/// The kind of records in a file's batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordKind {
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
pub(super) fn infer_content(path: &Path) -> RecordKind {
    if file_kind(path) == Some(FileKind::MetadataSnapshot) {
        return RecordKind::Metadata;
    }

    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let dir = absolute
        .parent()
        .and_then(Path::file_name)
        .unwrap_or_default()
        .to_string_lossy();

    match dir.rsplit_once('-').map_or("", |(topic, _)| topic) {
        "__cluster_metadata" => RecordKind::Metadata,
        "__consumer_offsets" => RecordKind::Offsets,
        "__transaction_state" => RecordKind::Transactions,
        "__share_group_state" => RecordKind::ShareState,
        _ => RecordKind::Plain,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_type_is_inferred_from_name() {
        let kind = |name: &str| file_kind(Path::new(name));
        assert_eq!(
            kind("a-0/00000000000000000042.log"),
            Some(FileKind::Segment)
        );
        assert_eq!(
            kind("00000000000000000042.log.deleted"),
            Some(FileKind::Segment)
        );
        assert_eq!(
            kind("00000000000000000000-0000000000.checkpoint"),
            Some(FileKind::MetadataSnapshot)
        );
        assert_eq!(kind("leader-epoch-checkpoint"), Some(FileKind::Text));
        assert_eq!(
            kind("recovery-point-offset-checkpoint"),
            Some(FileKind::Text)
        );
        assert_eq!(kind(".kafka_cleanshutdown"), Some(FileKind::Text));
        assert_eq!(kind("quorum-state"), Some(FileKind::Text));
        assert_eq!(kind("picture.png"), None);
        assert_eq!(
            base_offset(Path::new("x/00000000000000000042.index.deleted")),
            42
        );
        for (dir, content) in [
            ("__cluster_metadata-0", RecordKind::Metadata),
            ("__consumer_offsets-49", RecordKind::Offsets),
            ("__transaction_state-7", RecordKind::Transactions),
            ("__share_group_state-0", RecordKind::ShareState),
            ("offsets-0", RecordKind::Plain),
        ] {
            assert_eq!(
                infer_content(&Path::new("/d").join(dir).join("00000000000000000000.log")),
                content
            );
        }
        assert_eq!(
            infer_content(Path::new("/d/00000000000000000000-0000000000.checkpoint")),
            RecordKind::Metadata
        );
    }
}
