//! `thalweg storage info`.

use crate::cmd::storage::node_files::{load_config, path_error};
use cli_common::options::OutputFormat;
use cli_common::output::{
    Failure, format_bytes, format_thousands, print_json_line, print_line, print_table,
};
use partition_log::{MetaProperties, PartitionDir, RealDisk, parse_partition_dir};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The contents of one log directory.
struct LogDirInfo {
    path: PathBuf,
    meta_properties: Option<MetaProperties>,
    /// Partition sizes in bytes, by directory name.
    partitions: BTreeMap<String, u64>,
    /// The number of partition directories that are waiting to be deleted, moved to another log directory, or inspected
    /// manually. Such directories have a special suffix in their name.
    suffixed_dir_count: usize,
    clean_shutdown: bool,
}

/// Describes the log directories of the node with the file `config`, or else `dir`. Fails if they have problems.
pub(super) fn run(
    config: Option<&Path>,
    dir: Option<&Path>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let paths = select_paths(config, dir)?;
    super::write_ahead::warn_if_not_replayed(&paths);

    let mut problems = Vec::new();
    let mut dirs = Vec::new();
    for path in paths {
        if path.is_dir() {
            dirs.push(inspect_log_dir(&path)?);
        } else {
            problems.push(format!("{} is not a directory", path.display()));
        }
    }

    problems.extend(find_inconsistencies(&dirs));
    match format {
        OutputFormat::Json => print_json(&dirs, &problems)?,
        OutputFormat::Text => print_text(&dirs, &problems)?,
    }

    match problems.len() {
        0 => Ok(()),
        count => Err(Failure::msg(format!("found {count} problems"))),
    }
}

fn select_paths(config: Option<&Path>, dir: Option<&Path>) -> Result<Vec<PathBuf>, Failure> {
    if let Some(config) = config {
        let config = load_config(config, &[])?;
        let mut paths = config.log_dirs;
        paths.push(config.metadata_log_dir);
        paths.sort();
        paths.dedup();
        return Ok(paths);
    }

    match dir {
        Some(dir) => Ok(vec![dir.to_owned()]),
        None => Err(Failure::msg(
            "no log directories specified; pass --config or a log directory",
        )),
    }
}

fn inspect_log_dir(path: &Path) -> Result<LogDirInfo, Failure> {
    let meta_properties = MetaProperties::load(&RealDisk::new(), path).map_err(Failure::msg)?;
    let mut dir = LogDirInfo {
        path: path.to_owned(),
        meta_properties,
        partitions: BTreeMap::new(),
        suffixed_dir_count: 0,
        clean_shutdown: path.join(".kafka_cleanshutdown").exists(),
    };

    for entry in std::fs::read_dir(path).map_err(path_error(path))? {
        let entry = entry.map_err(path_error(path))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.path().is_dir() {
            continue;
        }

        match parse_partition_dir(&name) {
            Some(PartitionDir::Live(_)) => {
                dir.partitions.insert(name, dir_size_bytes(&entry.path())?);
            }
            Some(_) => dir.suffixed_dir_count += 1,
            None => {}
        }
    }

    Ok(dir)
}

fn dir_size_bytes(path: &Path) -> Result<u64, Failure> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(path).map_err(path_error(path))? {
        let entry = entry.map_err(path_error(path))?;
        if entry.path().extension() == Some("log".as_ref()) {
            bytes += entry.metadata().map_err(path_error(path))?.len();
        }
    }

    Ok(bytes)
}

/// Returns the reasons why these log directories cannot belong to one node.
fn find_inconsistencies(dirs: &[LogDirInfo]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut first: Option<(&Path, &MetaProperties)> = None;
    for dir in dirs {
        let Some(meta) = &dir.meta_properties else {
            problems.push(format!("{} is not formatted", dir.path.display()));
            continue;
        };

        let (first_path, first_meta) = *first.get_or_insert((&dir.path, meta));
        let is_same_node =
            first_meta.cluster_id == meta.cluster_id && first_meta.node_id == meta.node_id;
        if !is_same_node {
            problems.push(format!(
                "{} belongs to a different node or cluster than {}",
                dir.path.display(),
                first_path.display()
            ));
        }
    }

    problems
}

fn print_json(dirs: &[LogDirInfo], problems: &[String]) -> Result<(), Failure> {
    let dirs: Vec<Value> = dirs.iter().map(log_dir_to_json).collect();

    print_json_line(&json!({"log_dirs": dirs, "problems": problems}))
}

fn log_dir_to_json(dir: &LogDirInfo) -> Value {
    let meta = dir.meta_properties.as_ref().map(|meta| {
        json!({
            "cluster_id": meta.cluster_id, "node_id": meta.node_id,
            "directory_id": meta.directory_id.map(|id| id.to_string()),
        })
    });
    let partitions: Vec<Value> = dir
        .partitions
        .iter()
        .map(|(name, bytes)| json!({"name": name, "bytes": bytes}))
        .collect();

    json!({
        "path": dir.path, "meta": meta, "clean_shutdown": dir.clean_shutdown,
        "marked_partition_dirs": dir.suffixed_dir_count, "partitions": partitions,
    })
}

fn print_text(dirs: &[LogDirInfo], problems: &[String]) -> Result<(), Failure> {
    for dir in dirs {
        print_log_dir(dir)?;
    }

    for problem in problems {
        print_line(format_args!("problem: {problem}"))?;
    }
    Ok(())
}

fn print_log_dir(dir: &LogDirInfo) -> Result<(), Failure> {
    print_line(dir.path.display())?;
    if let Some(meta) = &dir.meta_properties {
        print_line(format_args!(
            "  cluster {}, node {}",
            meta.cluster_id, meta.node_id
        ))?;
        if let Some(id) = meta.directory_id {
            print_line(format_args!("  directory {id}"))?;
        }
    }

    let total: u64 = dir.partitions.values().sum();
    print_line(format_args!(
        "  {} partitions, {}",
        format_thousands(dir.partitions.len() as u64),
        format_bytes(total)
    ))?;

    let shutdown = if dir.clean_shutdown {
        "  stopped cleanly"
    } else {
        "  in use, or not stopped cleanly"
    };
    print_line(shutdown)?;

    if dir.suffixed_dir_count > 0 {
        print_line(format_args!(
            "  {} partition directories are waiting to be deleted, moved or manually inspected",
            dir.suffixed_dir_count
        ))?;
    }

    let rows: Vec<Vec<String>> = dir
        .partitions
        .iter()
        .map(|(name, bytes)| vec![format!("  {name}"), format_bytes(*bytes)])
        .collect();
    if !rows.is_empty() {
        print_table(&["  PARTITION", "SIZE"], &rows)?;
    }
    Ok(())
}
