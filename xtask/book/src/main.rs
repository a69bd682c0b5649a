//! Writes the pages of the book that are made from tables in the code: `cargo xtask book`.
//!
//! A page is a pure function of the tables; a test checks that it is fresh.

use config::{Honoured, Row, Update, client_metrics_rows, documentation, group_rows, node_rows, topic_rows};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// A page: where it stands, and who writes it.
type Page = (&'static str, fn() -> String);

const PAGES: [Page; 2] = [("docs/book/configs.md", configs), ("docs/book/metrics.md", metrics)];

fn main() -> ExitCode {
    for (page, text) in PAGES {
        if let Err(error) = std::fs::write(root().join(page), text()) {
            eprintln!("{page}: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// The workspace's folder.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn metrics() -> String {
    let [own, exported] = telemetry::markdown();
    format!(
        "# Metrics\n\nWhat a node tells of itself, in Prometheus' text format. Written by `cargo xtask book` from `crates/common/telemetry`.\n\n\
         The listener is off until `thalweg.metrics.listen` names an address, such as `127.0.0.1:9404`. It serves `/metrics`, `/healthz`\n\
         (503 when the node cannot go on) and `/readyz` (the node serves clients; 503 until then, saying how many logs are recovered).\n\
         [monitor.md](monitor.md) has a board and alerts.\n\n## Of the node\n\n{own}\n\
         ## Under the names of other exporters\n\n\
         Those of kafka_exporter, and those that the JMX exporter makes with Strimzi's rules. A partition is told of by its leader, a group by its\n\
         coordinator, the cluster by the active controller, so that sums over all nodes count nothing twice. At most `thalweg.metrics.series.max`\n\
         series are shown, the first in this order.\n\n{exported}"
    )
}

fn configs() -> String {
    let mut out = String::from(
        "# Configs\n\nEvery config of Kafka 4.4, and those of Thalweg's own. Written by `cargo xtask book` from `crates/common/config`.\n\n\
         *change* says where a config of a node can be changed while it runs: for all brokers or one (`any`), for one broker only\n\
         (`broker`; those of listeners need a restart all the same), or nowhere (`start`). *honoured* says whether Thalweg does what it\n\
         says: a config that is not honoured yet warns at start; one that protects is refused.\n",
    );
    for (title, rows) in [
        ("Of a node", node_rows()),
        ("Of a topic", topic_rows()),
        ("Of a group", group_rows()),
        ("Of a subscription to clients' metrics", client_metrics_rows()),
    ] {
        let of_node = title == "Of a node";
        let change = if of_node { " change |" } else { "" };
        let line = if of_node { "---|" } else { "" };
        out.push_str(&format!(
            "\n## {title}\n\n| name | type | default | allowed |{change} honoured | what it does |\n"
        ));
        out.push_str(&format!("|---|---|---|---|{line}---|---|\n"));
        out.extend(rows.iter().map(|row| config_line(row, of_node)));
    }
    out
}

fn config_line(row: &Row, of_node: bool) -> String {
    let change = match row.update {
        Update::ReadOnly => " start |",
        Update::ClusterWide => " any |",
        Update::PerBroker => " broker |",
    };
    let honoured = match row.honoured {
        Honoured::Yes => "yes",
        Honoured::NotYet => "not yet",
        Honoured::Protects => "refused",
    };
    let code = |text: &str| if text.is_empty() { String::new() } else { format!("`{text}`") };
    format!(
        "| `{}` | {} | {} | {} |{} {honoured} | {} |\n",
        row.name,
        row.type_name().to_lowercase(),
        row.default.map_or_else(|| "none".to_owned(), code),
        code(row.valid),
        if of_node { change } else { "" },
        documentation(row.name).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::{PAGES, configs, metrics, root};

    #[test]
    fn the_pages_are_what_the_tables_say() {
        for (page, text) in PAGES {
            let written = std::fs::read_to_string(root().join(page)).expect("the page is there");
            assert!(written == text(), "{page} is stale: run `cargo xtask book`");
        }
    }

    #[test]
    fn the_page_has_a_line_a_config() {
        let page = configs();
        assert!(page.contains("| `node.id` | int | none | `[0,...]` | start | yes | The id of this node"), "{page}");
        assert!(page.contains("| `retention.ms` | long | `604800000` |"));
        assert!(page.lines().filter(|line| line.starts_with("| `")).count() > 400);
    }

    #[test]
    fn the_page_has_a_line_a_metric() {
        assert!(
            metrics().contains("| `thalweg_commit_seconds` | Histogram |  | Time of a round of group commit. |"),
            "{}",
            metrics()
        );
    }
}
