"""install.py MANIFEST PACKAGE DIR: installs the version of a conda-forge package that MANIFEST pins into DIR."""

import asyncio
import pathlib
import sys
import tempfile

import rattler


async def install(spec, prefix):
    with tempfile.TemporaryDirectory(dir=prefix) as cache:
        gateway = rattler.Gateway(cache_dir=pathlib.Path(cache))
        system = rattler.VirtualPackage.detect()
        records = await rattler.solve(["conda-forge"], [spec], gateway=gateway, virtual_packages=system)
        await rattler.install(records, prefix, cache_dir=pathlib.Path(cache), show_progress=False)


manifest, package, prefix = sys.argv[1:]
[spec] = [line for line in pathlib.Path(manifest).read_text().splitlines() if line.startswith(f"{package}==")]
asyncio.run(install(spec, pathlib.Path(prefix)))
