//! Builds the container image as an archived OCI image layout, which `podman load`, `docker load` and
//! `skopeo copy oci-archive:` can read. No container engine is needed; the image configuration is read from the
//! Dockerfile.

use super::{BuiltExecutables, DOC_DIR, EXECUTABLES, LICENSE_FILES, Release, create_tar_archive, path_error, sha256};
use crate::process;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const DOCKERFILE: &str = "packaging/container/Dockerfile";
/// The data directory, which is owned by the Dockerfile's user.
const DATA_DIR: &str = "var/lib/thalweg";
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// Builds one image archive for all architectures, and the directories that the Dockerfile copies.
pub(super) fn build_image(root: &Path, out: &Path, release: &Release, all: &[BuiltExecutables]) -> Result<(), String> {
    let dockerfile = root.join(DOCKERFILE);
    let config = config_from_dockerfile(&std::fs::read_to_string(&dockerfile).map_err(path_error(&dockerfile))?)?;
    let layout = OciLayout { root, dir: out.join("oci") };
    std::fs::create_dir_all(layout.blobs_dir()).map_err(path_error(&layout.dir))?;
    let mut manifests = Vec::new();
    for built in all {
        let tree = out.join("image").join(built.architecture);
        for dir in [tree.join("usr/bin"), tree.join(DOC_DIR), tree.join(DATA_DIR)] {
            std::fs::create_dir_all(&dir).map_err(path_error(&dir))?;
        }
        for name in EXECUTABLES {
            std::fs::copy(built.dir.join(name), tree.join("usr/bin").join(name)).map_err(path_error(&tree))?;
        }
        for name in LICENSE_FILES {
            std::fs::copy(built.dir.join(name), tree.join(DOC_DIR).join(name)).map_err(path_error(&tree))?;
        }
        let layer = layout.build_layer(&tree, &config, release)?;
        manifests.push(layout.write_manifest(built, &config, &layer, release)?);
    }
    let index =
        json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests});
    layout.write_json_file("index.json", &index)?;
    layout.write_json_file("oci-layout", &json!({"imageLayoutVersion": "1.0.0"}))?;
    create_tar_archive(root, &layout.dir, &out.join(format!("thalweg-{}-oci.tar", release.version)), release, "0")
}

struct OciLayout<'a> {
    root: &'a Path,
    dir: PathBuf,
}

/// A blob in the OCI layout.
struct Blob {
    digest: String,
    bytes: u64,
}

/// An image's only layer: the compressed blob and the digest of its uncompressed content.
struct Layer {
    blob: Blob,
    diff_id: String,
}

impl OciLayout<'_> {
    fn blobs_dir(&self) -> PathBuf {
        self.dir.join("blobs/sha256")
    }

    fn write_json_file(&self, name: &str, value: &Value) -> Result<PathBuf, String> {
        let path = self.dir.join(name);
        std::fs::write(&path, value.to_string()).map_err(path_error(&path))?;
        Ok(path)
    }

    /// Moves a file into the blob store under its digest.
    fn store_blob(&self, file: &Path) -> Result<Blob, String> {
        let (sum, bytes) = (sha256(self.root, file)?, std::fs::metadata(file).map_err(path_error(file))?.len());
        std::fs::rename(file, self.blobs_dir().join(&sum)).map_err(path_error(file))?;
        Ok(Blob { digest: format!("sha256:{sum}"), bytes })
    }

    /// Builds the layer. The data directory is owned by the image's user and everything else by root.
    fn build_layer(&self, tree: &Path, config: &Value, release: &Release) -> Result<Layer, String> {
        let user = config["User"].as_str().and_then(|user| user.split(':').next()).unwrap_or("0");
        let (rest, layer) = (self.dir.join("data.tar"), self.dir.join("layer.tar"));
        let exclude = format!("--exclude={DATA_DIR}");
        let paths = [tree, &*layer, &*rest].map(|path| path.display().to_string());
        let time = format!("--mtime=@{}", release.time);
        let options = ["--create", "--format=gnu", "--sort=name", "--numeric-owner", "--no-recursion", &time];
        let owned = |user: &str| [format!("--owner={user}"), format!("--group={user}")];
        let (root, user_owned) = (owned("0"), owned(user));
        let of_root =
            ["--recursion", &exclude, &root[0], &root[1], "--file", &paths[1], "--directory", &paths[0], "usr", "var"];
        process::run(self.root, &[&["tar"], &options[..], &of_root].concat())?;
        let of_user = [&*user_owned[0], &user_owned[1], "--file", &paths[2], "--directory", &paths[0], DATA_DIR];
        process::run(self.root, &[&["tar"], &options[..], &of_user].concat())?;
        process::run(self.root, &["tar", "--concatenate", "--file", &paths[1], &paths[2]])?;
        std::fs::remove_file(&rest).map_err(path_error(&rest))?;
        let names = process::run_for_stdout(self.root, &["tar", "--list", "--file", &paths[1]])?;
        if let Some(twice) = first_duplicate(&names) {
            return Err(format!("the image layer contains {twice} twice, which podman rejects"));
        }
        let diff_id = format!("sha256:{}", sha256(self.root, &layer)?);
        process::run(self.root, &["gzip", "--no-name", "--best", &paths[1]])?;
        Ok(Layer { blob: self.store_blob(&layer.with_extension("tar.gz"))?, diff_id })
    }

    /// Writes an image's configuration and manifest. Returns its entry for the index.
    fn write_manifest(
        &self,
        built: &BuiltExecutables,
        config: &Value,
        layer: &Layer,
        release: &Release,
    ) -> Result<Value, String> {
        let image = json!({
            "architecture": built.architecture,
            "os": "linux",
            "config": config,
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id]},
        });
        let image = self.store_blob(&self.write_json_file("config.json", &image)?)?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": blob_descriptor("application/vnd.oci.image.config.v1+json", &image),
            "layers": [blob_descriptor("application/vnd.oci.image.layer.v1.tar+gzip", &layer.blob)],
        });
        let manifest = self.store_blob(&self.write_json_file("manifest.json", &manifest)?)?;
        let mut entry = blob_descriptor(MANIFEST_MEDIA_TYPE, &manifest);
        entry["platform"] = json!({"architecture": built.architecture, "os": "linux"});
        entry["annotations"] = json!({
            "org.opencontainers.image.ref.name": release.version,
            "io.containerd.image.name": format!("docker.io/library/thalweg:{}", release.version),
        });
        Ok(entry)
    }
}

/// Returns the first line of `names` that repeats an earlier line.
fn first_duplicate(names: &str) -> Option<&str> {
    let mut seen = BTreeSet::new();
    names.lines().find(|name| !seen.insert(*name))
}

fn blob_descriptor(media_type: &str, blob: &Blob) -> Value {
    json!({"mediaType": media_type, "digest": blob.digest, "size": blob.bytes})
}

/// Derives the image configuration from a Dockerfile. Only supports the instructions that this project's Dockerfile
/// uses.
fn config_from_dockerfile(dockerfile: &str) -> Result<Value, String> {
    let mut config = Map::new();
    for line in dockerfile.replace("\\\n", " ").lines().filter(|line| !line.starts_with('#')) {
        let Some((instruction, rest)) = line.split_once(' ') else { continue };
        let rest = rest.trim();
        let set =
            |suffix: &str| rest.split(' ').map(|word| (format!("{word}{suffix}"), json!({}))).collect::<Map<_, _>>();
        let list = || serde_json::from_str::<Vec<String>>(rest).map_err(|error| format!("{line}: {error}"));
        let (name, value) = match instruction {
            "FROM" | "ARG" | "COPY" => continue,
            "USER" => ("User", json!(rest)),
            "ENV" => ("Env", json!([rest])),
            "VOLUME" => ("Volumes", json!(set(""))),
            "EXPOSE" => ("ExposedPorts", json!(set("/tcp"))),
            "ENTRYPOINT" => ("Entrypoint", json!(list()?)),
            "CMD" => ("Cmd", json!(list()?)),
            other => {
                return Err(format!(
                    "{DOCKERFILE} has an instruction that this image builder does not support: {other}"
                ));
            }
        };
        config.insert(name.to_owned(), value);
    }
    Ok(config.into())
}

#[cfg(test)]
mod tests {
    use super::{config_from_dockerfile, first_duplicate};

    #[test]
    fn duplicate_layer_entry_is_detected() {
        assert_eq!(first_duplicate("usr/\nvar/\nvar/lib/\nvar/\n"), Some("var/"));
        assert_eq!(first_duplicate("usr/\nvar/\nvar/lib/\n"), None);
    }

    #[test]
    fn image_config_is_derived_from_dockerfile() {
        let text = "# a\nFROM scratch\nUSER 1:1\nVOLUME /d\nEXPOSE 1 2\nCMD [\"a\", \\\n  \"b\"]\n";
        let config = config_from_dockerfile(text).expect("the Dockerfile should parse");
        assert_eq!((config["User"].as_str(), config["Cmd"][1].as_str()), (Some("1:1"), Some("b")));
        assert!(config["Volumes"]["/d"].is_object() && config["ExposedPorts"]["2/tcp"].is_object());
        assert!(super::config_from_dockerfile("RUN make\n").is_err());
    }
}
