//! Builds a container image as an archived OCI image layout, which `podman load`, `docker load` and
//! `skopeo copy oci-archive:` can read. No container engine is needed; the image configuration is read from the
//! Dockerfile.

use super::kafka_image;
use super::{
    BuiltExecutables, DOC_DIR, EXECUTABLES, LICENSE_FILES, Release, SBOM_FILE, create_tar_archive,
    path_error, sha256,
};
use crate::process;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The only command that a Dockerfile may run. This builder sets the owners in the layer instead.
const RUN_CHOWN: &str = "RUN chown -R ";
const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

/// The images that a release has.
#[derive(Clone, Copy)]
pub(super) enum Image {
    /// The image for production, which has only the executables and their libraries.
    Minimal,
    /// The image that replaces `apache/kafka` and `confluentinc/cp-kafka`.
    Kafka,
}

impl Image {
    fn name(self) -> &'static str {
        match self {
            Image::Minimal => "thalweg",
            Image::Kafka => "thalweg-kafka",
        }
    }

    fn dockerfile(self) -> &'static str {
        match self {
            Image::Minimal => "packaging/container/Dockerfile",
            Image::Kafka => "packaging/container/kafka/Dockerfile",
        }
    }

    /// Returns the Dockerfile's build context, relative to the output directory.
    fn context_dir(self) -> &'static str {
        match self {
            Image::Minimal => "image",
            Image::Kafka => "kafka-image",
        }
    }

    /// Builds one image archive for all architectures, and the directories that the Dockerfile copies.
    pub(super) fn build(
        self,
        root: &Path,
        out: &Path,
        release: &Release,
        all: &[BuiltExecutables],
    ) -> Result<(), String> {
        let path = root.join(self.dockerfile());
        let dockerfile = std::fs::read_to_string(&path).map_err(path_error(&path))?;
        let config = config_from_dockerfile(&dockerfile)
            .map_err(|reason| format!("{}: {reason}", path.display()))?;
        let owned = owned_dirs(&dockerfile);
        let layout = OciLayout {
            root,
            dir: out.join(format!("oci-{}", self.name())),
            name: self.name(),
        };
        std::fs::create_dir_all(layout.blobs_dir()).map_err(path_error(&layout.dir))?;
        let mut manifests = Vec::new();
        for built in all {
            let tree = out.join(self.context_dir()).join(built.architecture);
            self.assemble_files(root, built, &owned, &tree)?;

            let layer = layout.build_layer(&tree, &owned, release)?;
            manifests.push(layout.write_manifest(built, &config, &layer, release)?);
        }
        let index = json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": manifests});
        layout.write_json_file("index.json", &index)?;
        layout.write_json_file("oci-layout", &json!({"imageLayoutVersion": "1.0.0"}))?;
        let archive = out.join(format!("{}-{}-oci.tar", self.name(), release.version));
        create_tar_archive(root, &layout.dir, &archive, release, "0")
    }

    /// Fills the directory `tree` with the image's files.
    fn assemble_files(
        self,
        root: &Path,
        built: &BuiltExecutables,
        owned: &[OwnedDir<'_>],
        tree: &Path,
    ) -> Result<(), String> {
        // The Dockerfile copies `lib64` for every architecture, although only amd64 has a file there.
        let dirs = ["usr/bin", "lib64", DOC_DIR];
        for dir in dirs.into_iter().chain(owned.iter().map(|dir| dir.path)) {
            std::fs::create_dir_all(tree.join(dir)).map_err(path_error(tree))?;
        }

        let copy = |name: &str, dir: &str| {
            std::fs::copy(built.dir.join(name), tree.join(dir).join(name)).map_err(path_error(tree))
        };
        for name in EXECUTABLES {
            copy(name, "usr/bin")?;
        }
        for name in LICENSE_FILES.into_iter().chain([SBOM_FILE]) {
            copy(name, DOC_DIR)?;
        }

        match self {
            Image::Minimal => kafka_image::add_libraries(root, built.architecture, tree),
            Image::Kafka => kafka_image::add_files(root, built.architecture, tree),
        }
    }
}

/// A directory to which a Dockerfile gives an owner, with `COPY --chown` or [`RUN_CHOWN`].
struct OwnedDir<'a> {
    /// The path without its leading slash.
    path: &'a str,
    user: &'a str,
    group: &'a str,
}

fn owned_dirs(dockerfile: &str) -> Vec<OwnedDir<'_>> {
    let mut dirs = Vec::new();
    for line in dockerfile.lines() {
        let rest = line
            .strip_prefix("COPY --chown=")
            .or_else(|| line.strip_prefix(RUN_CHOWN));
        let mut words = rest.unwrap_or_default().split(' ');
        if let Some((user, group)) = words.next().and_then(|owner| owner.split_once(':')) {
            dirs.extend(
                words
                    .filter_map(|word| word.strip_prefix('/'))
                    .map(|path| OwnedDir { path, user, group }),
            );
        }
    }
    dirs
}

struct OciLayout<'a> {
    root: &'a Path,
    dir: PathBuf,
    /// The image's name, without a tag.
    name: &'static str,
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
        let (sum, bytes) = (
            sha256(self.root, file)?,
            std::fs::metadata(file).map_err(path_error(file))?.len(),
        );
        std::fs::rename(file, self.blobs_dir().join(&sum)).map_err(path_error(file))?;
        Ok(Blob {
            digest: format!("sha256:{sum}"),
            bytes,
        })
    }

    /// Builds the layer, in which root owns everything but the `owned` directories.
    fn build_layer(
        &self,
        tree: &Path,
        owned: &[OwnedDir<'_>],
        release: &Release,
    ) -> Result<Layer, String> {
        let layer = self.dir.join("layer.tar");
        let paths = [tree, &*layer].map(|path| path.display().to_string());
        let time = format!("--mtime=@{}", release.time);
        let append = |user: &str, group: &str, members: &[String]| {
            let (user, group) = (format!("--owner={user}"), format!("--group={group}"));
            let mut tar = vec![
                "tar",
                "--append",
                "--format=gnu",
                "--sort=name",
                "--numeric-owner",
                "--anchored",
            ];
            tar.extend([
                &*time,
                &user,
                &group,
                "--file",
                &paths[1],
                "--directory",
                &paths[0],
            ]);
            tar.extend(members.iter().map(String::as_str));
            process::run(self.root, &tar)
        };
        let entries = std::fs::read_dir(tree).map_err(path_error(tree))?.flatten();
        let top: BTreeSet<String> = entries
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        append(
            "0",
            "0",
            &owned
                .iter()
                .map(|dir| format!("--exclude={}", dir.path))
                .chain(top)
                .collect::<Vec<_>>(),
        )?;
        owned
            .iter()
            .try_for_each(|dir| append(dir.user, dir.group, &[dir.path.to_owned()]))?;
        let names = process::run_for_stdout(self.root, &["tar", "--list", "--file", &paths[1]])?;
        if let Some(twice) = first_duplicate(&names) {
            return Err(format!(
                "the image layer contains {twice} twice, which podman rejects"
            ));
        }
        let diff_id = format!("sha256:{}", sha256(self.root, &layer)?);
        process::run(self.root, &["gzip", "--no-name", &paths[1]])?;
        Ok(Layer {
            blob: self.store_blob(&layer.with_extension("tar.gz"))?,
            diff_id,
        })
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
        let name = format!("docker.io/library/{}:{}", self.name, release.version);
        // Docker's classic image store reads only this file, which cannot tell architectures apart. It gets the first.
        if !self.dir.join("manifest.json").exists() {
            let path = |blob: &Blob| format!("blobs/{}", blob.digest.replace(':', "/"));
            let entry =
                json!({"Config": path(&image), "RepoTags": [name], "Layers": [path(&layer.blob)]});
            self.write_json_file("manifest.json", &json!([entry]))?;
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": blob_descriptor("application/vnd.oci.image.config.v1+json", &image),
            "layers": [blob_descriptor("application/vnd.oci.image.layer.v1.tar+gzip", &layer.blob)],
        });
        let manifest = self.store_blob(&self.write_json_file("oci-manifest.json", &manifest)?)?;
        let mut entry = blob_descriptor(MANIFEST_MEDIA_TYPE, &manifest);
        entry["platform"] = json!({"architecture": built.architecture, "os": "linux"});
        entry["annotations"] = json!({
            // Podman names a loaded image after the first annotation, and Docker after the second.
            "org.opencontainers.image.ref.name": name,
            "io.containerd.image.name": name,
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

/// Derives the image configuration from a Dockerfile. Only supports the instructions that this project's Dockerfiles
/// use.
fn config_from_dockerfile(dockerfile: &str) -> Result<Value, String> {
    let (mut config, mut variables) = (Map::new(), Vec::new());
    for line in dockerfile
        .replace("\\\n", " ")
        .lines()
        .filter(|line| !line.starts_with('#'))
    {
        let Some((instruction, rest)) = line.split_once(' ') else {
            continue;
        };
        let rest = rest.trim();
        let set = |suffix: &str| {
            rest.split(' ')
                .map(|word| (format!("{word}{suffix}"), json!({})))
                .collect::<Map<_, _>>()
        };
        let list = || {
            serde_json::from_str::<Vec<String>>(rest).map_err(|error| format!("{line}: {error}"))
        };
        let (name, value) = match instruction {
            "FROM" | "ARG" | "COPY" => continue,
            "RUN" if line.starts_with(RUN_CHOWN) => continue,
            "USER" => ("User", json!(rest)),
            "WORKDIR" => ("WorkingDir", json!(rest)),
            "ENV" => {
                variables.push(rest.to_owned());
                ("Env", json!(variables))
            }
            "VOLUME" => ("Volumes", json!(set(""))),
            "EXPOSE" => ("ExposedPorts", json!(set("/tcp"))),
            "ENTRYPOINT" => ("Entrypoint", json!(list()?)),
            "CMD" => ("Cmd", json!(list()?)),
            other => {
                return Err(format!(
                    "this image builder does not support the instruction {other}"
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
        assert_eq!(
            first_duplicate("usr/\nvar/\nvar/lib/\nvar/\n"),
            Some("var/")
        );
        assert_eq!(first_duplicate("usr/\nvar/\nvar/lib/\n"), None);
    }

    #[test]
    fn image_config_is_derived_from_dockerfile() {
        let text = "# a\nFROM scratch\nUSER 1:1\nVOLUME /d\nEXPOSE 1 2\nCMD [\"a\", \\\n  \"b\"]\n";
        let config = config_from_dockerfile(text).expect("the Dockerfile should parse");
        assert_eq!(
            (config["User"].as_str(), config["Cmd"][1].as_str()),
            (Some("1:1"), Some("b"))
        );
        assert!(config["Volumes"]["/d"].is_object() && config["ExposedPorts"]["2/tcp"].is_object());
        assert!(super::config_from_dockerfile("RUN make\n").is_err());
    }
}
