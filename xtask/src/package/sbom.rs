//! Writes the software bill of materials (SBOM) of the executables, in the JSON format of CycloneDX 1.5.

use super::dependencies::Dependency;
use serde_json::{Value, json};

/// Returns the SBOM of Thalweg `version`. It has no timestamp, so that it is reproducible.
pub(super) fn render(version: &str, dependencies: &[Dependency]) -> String {
    let components: Vec<Value> = dependencies.iter().map(component).collect();

    let document = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "name": "thalweg",
                "version": version,
                "licenses": [{"expression": "Apache-2.0"}],
            },
        },
        "components": components,
    });
    format!("{document:#}\n")
}

fn component(dependency: &Dependency) -> Value {
    // A package URL reserves the plus sign, which separates a version's build metadata.
    let url_version = dependency.version.replace('+', "%2B");

    let mut component = json!({
        "type": "library",
        "name": dependency.name,
        "version": dependency.version,
        "purl": format!("pkg:cargo/{}@{url_version}", dependency.name),
    });

    if !dependency.license.is_empty() {
        // Old crates separate alternatives with a slash, which SPDX does not allow.
        let alternatives: Vec<&str> = dependency.license.split('/').map(str::trim).collect();
        component["licenses"] = json!([{"expression": alternatives.join(" OR ")}]);
    }
    component
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn component_has_a_valid_package_url_and_license_expression() {
        let dependency = Dependency {
            name: "zstd-sys".into(),
            version: "2.0.16+zstd.1.5.7".into(),
            license: "MIT/Apache-2.0".into(),
            repository: String::new(),
            dir: "".into(),
        };

        let component = component(&dependency);

        assert_eq!(component["purl"], "pkg:cargo/zstd-sys@2.0.16%2Bzstd.1.5.7");
        assert_eq!(component["licenses"][0]["expression"], "MIT OR Apache-2.0");
    }
}
