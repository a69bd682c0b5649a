//! Checks the crate layering rules. A crate may only depend on crates in strictly lower layers. A crate of kind `pure`,
//! which must be deterministic, may not depend on an async runtime or on crates that make system calls.
//! Dependencies come from `cargo metadata`, so renamed, optional, build and target-specific dependencies all count.
//! Dev-dependencies may be in the same layer but not in a higher one, and a pure crate's tests may use impure crates.
//! Only a few crates may depend on DataFusion, directly or indirectly.

use super::Finding;
use serde_json::Value;
use std::collections::BTreeMap;

/// The `kind` value in `[package.metadata.thalweg]` for a development-only crate, which belongs to no layer.
const DEV_CRATE_KIND: &str = "dev";

/// Crates that a `pure` crate must not depend on, because they would prevent deterministic replay. They provide async
/// runtimes, sockets, system calls, unseeded randomness or logging setup.
const NONDETERMINISTIC_CRATES: &[&str] = &[
    "async-std",
    "getrandom",
    "hyper",
    "libc",
    "memmap2",
    "mio",
    "nix",
    "rand",
    "rustix",
    "signal-hook",
    "smol",
    "socket2",
    "tokio",
    "tokio-rustls",
    "tokio-util",
    "tracing-subscriber",
];

/// The libraries of bounded SQL queries. They take longer to compile than the rest of the workspace.
const QUERY_ENGINE_LIBRARIES: &[&str] = &["arrow", "datafusion", "parquet"];
/// The only crates that may depend on [`QUERY_ENGINE_LIBRARIES`] or on each other, even in tests.
const QUERY_ENGINE_USERS: &[&str] = &[
    "thalweg-sql",
    "thalweg-sql-batch",
    "thalweg-sql-server",
    "thalweg-sql-views",
];

/// The valid `kind` values in `[package.metadata.thalweg]`.
const CRATE_KINDS: &[&str] = &["pure", "disk", "edge", "bin", DEV_CRATE_KIND];

struct Crate<'a> {
    name: &'a str,
    layer: Option<u64>,
    kind: &'a str,
    /// Each dependency's package name, and whether it is only a dev-dependency.
    dependencies: Vec<(&'a str, bool)>,
}

/// Checks every package of `cargo metadata --no-deps`.
pub(super) fn check(metadata: &Value) -> Result<Vec<Finding>, String> {
    let packages = metadata["packages"]
        .as_array()
        .ok_or("cargo metadata lists no packages")?;
    let mut findings = Vec::new();
    let mut crates = BTreeMap::new();
    for package in packages {
        match parse_crate(package) {
            Ok(found) => {
                crates.insert(found.name, found);
            }
            Err(finding) => findings.push(finding),
        }
    }
    for from in crates.values() {
        findings.extend(check_crate(from, &crates));
    }
    Ok(findings)
}

fn parse_crate(package: &Value) -> Result<Crate<'_>, Finding> {
    let name = package["name"].as_str().unwrap_or_default();
    let manifest = package["manifest_path"].as_str().unwrap_or_default();
    let stated = &package["metadata"]["thalweg"];
    let missing = |message: &str| {
        Finding::new(
            format!("{name}/Cargo.toml"),
            format!("[package.metadata.thalweg] {message}"),
        )
    };
    let in_crates = manifest.contains("/crates/");
    let kind = match stated["kind"].as_str() {
        Some(kind) if CRATE_KINDS.contains(&kind) => kind,
        Some(kind) => {
            return Err(missing(&format!(
                "kind `{kind}` is not one of {CRATE_KINDS:?}"
            )));
        }
        None if in_crates => return Err(missing("needs a `kind`")),
        None => DEV_CRATE_KIND,
    };
    let layer = stated["layer"].as_u64();
    if layer.is_none() && kind != DEV_CRATE_KIND {
        return Err(missing("needs a `layer`, a non-negative integer"));
    }
    let list = package["dependencies"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let dependencies = list
        .iter()
        .map(|one| {
            (
                one["name"].as_str().unwrap_or_default(),
                one["kind"].as_str() == Some("dev"),
            )
        })
        .collect();
    Ok(Crate {
        name,
        layer,
        kind,
        dependencies,
    })
}

fn check_crate(from: &Crate<'_>, crates: &BTreeMap<&str, Crate<'_>>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for &(name, only_dev) in &from.dependencies {
        let at = format!("{}/Cargo.toml", from.name);
        if from.kind == "pure" && !only_dev && NONDETERMINISTIC_CRATES.contains(&name) {
            findings.push(Finding::new(
                &at,
                format!(
                    "a pure crate must not depend on `{name}`: do I/O in the crate that calls it"
                ),
            ));
        }
        if includes_query_engine(name) && !QUERY_ENGINE_USERS.contains(&from.name) {
            findings.push(Finding::new(
                &at,
                format!("`{name}` would add DataFusion to this crate's build: only {QUERY_ENGINE_USERS:?} may use it"),
            ));
        }
        let (Some(to), Some(from_layer)) = (crates.get(name), from.layer) else {
            continue;
        };
        let Some(to_layer) = to.layer else {
            if !only_dev {
                findings.push(Finding::new(
                    &at,
                    format!(
                        "a crate in a layer must not depend on the development-only crate `{name}`"
                    ),
                ));
            }
            continue;
        };
        let allowed = to_layer < from_layer || (only_dev && to_layer == from_layer);
        if !allowed {
            findings.push(Finding::new(
                &at,
                format!("layer {from_layer} must not import `{name}` from layer {to_layer}: only strictly lower layers are allowed"),
            ));
        }
        if from.kind == "pure" && to.kind != "pure" && !only_dev {
            findings.push(Finding::new(
                &at,
                format!(
                    "a pure crate must not import `{name}`, which is `{}`",
                    to.kind
                ),
            ));
        }
    }
    findings
}

fn includes_query_engine(name: &str) -> bool {
    QUERY_ENGINE_USERS.contains(&name)
        || QUERY_ENGINE_LIBRARIES
            .iter()
            .any(|library| name.starts_with(library))
}

#[cfg(test)]
mod tests {
    use super::check;
    use serde_json::{Value, json};

    fn package_json(
        name: &str,
        layer: u64,
        kind: &str,
        dependencies: &[(&str, Option<&str>)],
    ) -> Value {
        let list: Vec<Value> = dependencies
            .iter()
            .map(|(name, kind)| json!({"name": name, "kind": kind}))
            .collect();
        json!({"name": name, "manifest_path": format!("/r/crates/{name}/Cargo.toml"),
               "metadata": {"thalweg": {"layer": layer, "kind": kind}}, "dependencies": list})
    }

    fn finding_messages(packages: Vec<Value>) -> Vec<String> {
        let found =
            check(&json!({ "packages": packages })).expect("the metadata should have packages");
        found.into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn dependency_on_strictly_lower_layer_is_accepted() {
        let packages = vec![
            package_json("base", 0, "pure", &[]),
            package_json("record", 1, "pure", &[("base", None), ("thiserror", None)]),
        ];
        assert_eq!(finding_messages(packages), Vec::<String>::new());
    }

    #[test]
    fn dependency_on_same_or_higher_layer_is_reported() {
        let packages = vec![
            package_json("record", 1, "pure", &[("protocol", None)]),
            package_json("protocol", 1, "pure", &[("raft", None)]),
            package_json("raft", 2, "pure", &[]),
        ];
        let found = finding_messages(packages);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found
                .iter()
                .all(|message| message.contains("only strictly lower layers")),
            "{found:?}"
        );
    }

    #[test]
    fn dev_dependency_may_be_in_same_layer_but_not_higher() {
        let side = vec![
            package_json("record", 1, "pure", &[("config", Some("dev"))]),
            package_json("config", 1, "pure", &[]),
        ];
        assert_eq!(finding_messages(side), Vec::<String>::new());
        let up = vec![
            package_json("record", 1, "pure", &[("raft", Some("dev"))]),
            package_json("raft", 2, "pure", &[]),
        ];
        assert_eq!(finding_messages(up).len(), 1);
    }

    #[test]
    fn pure_crate_may_use_runtime_only_in_tests() {
        let found = finding_messages(vec![package_json(
            "raft",
            2,
            "pure",
            &[("tokio", None), ("rustix", Some("build"))],
        )]);
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(
            finding_messages(vec![package_json(
                "raft",
                2,
                "pure",
                &[("tokio", Some("dev"))]
            )]),
            Vec::<String>::new()
        );
        assert_eq!(
            finding_messages(vec![package_json("net", 4, "edge", &[("tokio", None)])]),
            Vec::<String>::new()
        );
    }

    #[test]
    fn pure_crate_depending_on_impure_workspace_crate_is_reported() {
        let found = finding_messages(vec![
            package_json("telemetry", 1, "edge", &[]),
            package_json("raft", 2, "pure", &[("telemetry", None)]),
        ]);
        assert_eq!(
            found,
            ["a pure crate must not import `telemetry`, which is `edge`"]
        );
    }

    #[test]
    fn only_sql_crates_may_depend_on_datafusion() {
        let count = |name: &str, dependency: &str| {
            finding_messages(vec![package_json(
                name,
                9,
                "bin",
                &[(dependency, Some("dev"))],
            )])
            .len()
        };
        assert_eq!(count("thalweg-sql-batch", "datafusion"), 0);
        assert_eq!(count("thalweg-sql", "thalweg-sql-server"), 0);
        assert_eq!(count("thalweg", "thalweg-sql-planner"), 0);
        assert_eq!(count("thalweg", "thalweg-sql-server"), 1);
        assert_eq!(count("fuzz", "datafusion-sql"), 1);
    }

    #[test]
    fn missing_layer_or_unknown_kind_is_caught() {
        let bare = json!({"name": "x", "manifest_path": "/r/crates/x/Cargo.toml", "metadata": null, "dependencies": []});
        assert_eq!(finding_messages(vec![bare]).len(), 1);
        assert_eq!(
            finding_messages(vec![package_json("x", 1, "purish", &[])]).len(),
            1
        );
        let tool = json!({"name": "xtask", "manifest_path": "/r/xtask/Cargo.toml", "metadata": null, "dependencies": []});
        assert_eq!(finding_messages(vec![tool]), Vec::<String>::new());
    }
}
