"""Builds the test broker packages: a wheel and an npm package with the executable for one architecture, the npm package
that selects among those, and the Rust crate.

`cargo xtask package` and the conformance tests run this script. It needs only the standard library and Cargo. The wheel
and the npm packages are reproducible: their files have a fixed order and timestamp.
"""

import argparse
import base64
import gzip
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import tempfile
import zipfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
NAME = "thalweg-test-broker"
MODULE = "thalweg_test_broker"
SUMMARY = "Starts a Kafka-compatible cluster for a test, without Docker"
# Debian's name of each architecture, with Python's and npm's.
ARCHITECTURES = {"amd64": ("x86_64", "x64"), "arm64": ("aarch64", "arm64")}

# The contents of an archive's files, by path.
Files = dict[str, bytes]


def read_files(directory: Path, prefix: str) -> Files:
    return {f"{prefix}/{path.name}": path.read_bytes() for path in sorted(directory.iterdir()) if path.is_file()}


def mode_of(path: str) -> int:
    return 0o755 if path.endswith("/bin/thalweg") else 0o644


def platform_tag(executable: bytes, architecture: str) -> str:
    """Returns the wheel's platform (PEP 600), which names the newest glibc whose symbols the executable uses."""
    minor_version = max(int(minor) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", executable))
    machine, _ = ARCHITECTURES[architecture]
    return f"manylinux_2_{minor_version}_{machine}"


def build_wheel(options: argparse.Namespace) -> None:
    executable = options.executable.read_bytes()
    stem = f"{MODULE}-{options.version}"
    tag = f"py3-none-{platform_tag(executable, options.architecture)}"
    info = f"{stem}.dist-info"

    files = read_files(HERE / "python" / MODULE, MODULE) | {f"{MODULE}/bin/thalweg": executable}
    files |= {f"{info}/licenses/{path.name}": path.read_bytes() for path in options.license}
    metadata = ["Metadata-Version: 2.4", f"Name: {NAME}", f"Version: {options.version}", f"Summary: {SUMMARY}"]
    metadata += ["License-Expression: Apache-2.0", *(f"License-File: {path.name}" for path in options.license)]
    metadata += ["Classifier: Framework :: Pytest", "Requires-Python: >=3.14"]
    for name, lines in {
        "METADATA": metadata,
        "WHEEL": ["Wheel-Version: 1.0", "Generator: thalweg", "Root-Is-Purelib: false", f"Tag: {tag}"],
        "entry_points.txt": ["[pytest11]", f"thalweg = {MODULE}.pytest_plugin"],
    }.items():
        files[f"{info}/{name}"] = "".join(f"{line}\n" for line in lines).encode()
    record = ""
    for path, data in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
        record += f"{path},sha256={digest},{len(data)}\n"
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()
    with zipfile.ZipFile(options.out / f"{stem}-{tag}.whl", "w") as wheel:
        for path, data in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100000 | mode_of(path)) << 16
            wheel.writestr(entry, data, zipfile.ZIP_DEFLATED, options.compression_level)


def build_npm_packages(options: argparse.Namespace) -> None:
    """Builds the package that users name, which installs anywhere, and the optional one with this executable."""
    _, cpu = ARCHITECTURES[options.architecture]
    platform = {"name": f"{NAME}-linux-{cpu}", "os": ["linux"], "cpu": [cpu], "libc": ["glibc"]}
    write_npm_package(options, platform, {"package/bin/thalweg": options.executable.read_bytes()}, options.license)

    executables = {f"{NAME}-linux-{cpu}": options.version for _, cpu in ARCHITECTURES.values()}
    main = {"name": NAME, "main": "index.js", "types": "index.d.ts", "engines": {"node": ">=26"}}
    main["optionalDependencies"] = executables
    write_npm_package(options, main, read_files(HERE / "npm", "package"), [ROOT / "LICENSE"])


def write_npm_package(options: argparse.Namespace, manifest: dict, files: Files, licenses: list[Path]) -> None:
    manifest = manifest | {"version": options.version, "description": SUMMARY, "license": "Apache-2.0"}

    # npm accepts a provenance statement only from the repository that the package names.
    if repository := os.environ.get("THALWEG_REPOSITORY_URL"):
        manifest["repository"] = {"type": "git", "url": f"git+{repository}.git"}

    files = {"package/package.json": json.dumps(manifest, indent=2).encode()} | files
    files |= {f"package/{path.name}": path.read_bytes() for path in licenses}

    target = options.out / f"{manifest['name']}-{options.version}.tgz"
    with gzip.GzipFile(target, "wb", options.compression_level, mtime=0) as compressed:
        with tarfile.open(fileobj=compressed, mode="w") as archive:
            for path, data in files.items():
                entry = tarfile.TarInfo(path)
                entry.size, entry.mode = len(data), mode_of(path)
                archive.addfile(entry, io.BytesIO(data))


def build_crate(options: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as target:
        # The conformance tests compile the packaged crate, so Cargo need not verify it.
        command = ["cargo", "package", "--quiet", "--offline", "--allow-dirty", "--no-verify", "--exclude-lockfile"]
        subprocess.run([*command, "--package", NAME, "--target-dir", target], cwd=ROOT, check=True)
        shutil.copy(Path(target) / "package" / f"{NAME}-{options.version}.crate", options.out)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--executable", type=Path, required=True, help="the thalweg executable to bundle")
    parser.add_argument("--architecture", choices=ARCHITECTURES, required=True, help="the executable's architecture")
    parser.add_argument("--version", required=True, help="the workspace's version")
    parser.add_argument("--license", type=Path, action="append", required=True, help="a license file to include")
    parser.add_argument("--compression-level", type=int, choices=range(10), default=9, help="0 is fastest (default: 9)")
    parser.add_argument("--out", type=Path, required=True, help="the directory for the packages")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)
    build_wheel(options)
    build_npm_packages(options)
    build_crate(options)


main()
