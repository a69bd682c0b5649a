"""Checks that the guide lists exactly the configs whose default differs from Apache Kafka's.

Usage: compare_defaults.py JAR_DIR

Takes Kafka's defaults from its jars, and Thalweg's from the config reference, which is generated from the code. Exits
with status 1 if the guide is wrong, or if Kafka has a config that Thalweg does not know.
"""

import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
BOOK = HERE.parents[1] / "docs/book"
# The guide's word for a config without a default. An empty list or string means the same.
NO_DEFAULT = "none"

# The default of each config, by its kind and name.
Defaults = dict[tuple[str, str], str]


def table_rows(text: str) -> list[list[str]]:
    """Returns the cells of each table row that starts with a config's name."""
    rows = []
    for line in text.splitlines():
        if line.startswith("| `"):
            cells = line.removeprefix("| ").split(" | ")
            rows.append([cell.strip().strip("`") for cell in cells])
    return rows


def read_ours() -> Defaults:
    page = (BOOK / "configs.md").read_text()

    defaults = {}
    for kind, section in re.findall(r"^## ([\w ]+) configs\n(.*?)(?=^## |\Z)", page, re.M | re.S):
        for name, _, default, *_ in table_rows(section):
            defaults[kind, name] = default or NO_DEFAULT
    return defaults


def read_kafkas(jar_dir: str) -> Defaults:
    command = ["java", "--class-path", f"{jar_dir}/*", HERE / "Defaults.java"]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout

    defaults = {}
    for line in output.splitlines():
        kind, name, default = line.split("\t")
        defaults[kind, name] = default or NO_DEFAULT
    return defaults


def read_documented() -> set[tuple[str, str, str]]:
    """Returns the name, Kafka's default and Thalweg's default of each config in the guide's table."""
    page = (BOOK / "coming-from-kafka.md").read_text()
    section = page.split("## Defaults that differ\n")[1].split("\n##")[0]
    return {(name, kafkas, ours) for name, kafkas, ours, *_ in table_rows(section)}


def main() -> int:
    ours = read_ours()
    problems = []

    differences = set()
    for (kind, name), default in read_kafkas(sys.argv[1]).items():
        if (kind, name) not in ours:
            problems.append(f"{kind} config {name} is unknown to Thalweg")
        elif ours[kind, name] != default:
            differences.add((name, default, ours[kind, name]))

    documented = read_documented()
    problems += [f"the guide lacks the row {row}" for row in sorted(differences - documented)]
    problems += [f"the guide's row {row} is not true" for row in sorted(documented - differences)]

    print(*problems, f"{len(differences)} defaults differ, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


sys.exit(main())
