"""Compares `wire-protocol/` with the message schemas in Apache Kafka's jars.

Usage: compare_schemas.py JAR_DIR

Writes each of Kafka's JSON schemas in our notation (wire-protocol/README.md), and prints a diff for each message that
differs. Exits with status 1 if there is one.
"""

import difflib
import json
import re
import sys
import zipfile
from pathlib import Path

DEFINITIONS = Path(__file__).resolve().parents[2] / "wire-protocol"
KAFKA_FILES = ["rpc.txt", "metadata.txt", "log.txt"]

# These words of a message's first line record what Kafka's code does. Its schemas do not have them.
NOT_IN_SCHEMAS = re.compile(r" (forwardable|cluster-action)\b")

# The lines of each message, by its name.
Messages = dict[str, list[str]]


def read_ours() -> Messages:
    messages: Messages = {}

    for name in KAFKA_FILES:
        for line in (DEFINITIONS / name).read_text().splitlines():
            if line.startswith("#") or not line.strip():
                continue

            if line.startswith(" "):
                lines.append(line)
            else:
                # Kafka has one kind for the records of its metadata log and those of its remote log metadata topic.
                lines = [NOT_IN_SCHEMAS.sub("", line).replace("remote-log ", "metadata ")]
                messages[line.split()[1]] = lines

    return messages


def read_kafkas(jar_dir: Path) -> Messages:
    messages: Messages = {}

    for jar in jar_dir.glob("kafka*.jar"):
        # The only schema in this jar is data that Kafka Streams exchanges with itself.
        if jar.name.startswith("kafka-streams"):
            continue

        with zipfile.ZipFile(jar) as archive:
            for path in archive.namelist():
                if re.search(r"(^|/)(message|metadata)/\w+\.json$", path):
                    schema = parse_schema(archive.read(path).decode())

                    # Kafka keeps the schemas of the APIs that it has removed.
                    if schema["validVersions"] != "none":
                        messages[schema["name"]] = render_message(schema)

    return messages


def parse_schema(text: str) -> dict:
    """Parses JSON that has `//` comments."""
    string_or_comment = re.compile(r'("(?:[^"\\]|\\.)*")|//.*')
    return json.loads(string_or_comment.sub(lambda match: match[1] or "", text))


def render_message(schema: dict) -> list[str]:
    words = [schema["type"], schema["name"]]
    if "apiKey" in schema:
        words.append(str(schema["apiKey"]))

    words.append(f"v{schema['validVersions']}")
    words.append(f"fx{schema['flexibleVersions']}".replace("none", "-"))
    if schema.get("latestVersionUnstable"):
        words.append("unstable")
    if schema.get("listeners"):
        words += ["on", ",".join(schema["listeners"])]

    lines = [" ".join(words)]
    for struct in schema.get("commonStructs", []):
        lines.append(f"  struct {struct['name']} {struct['versions']}")
        lines += render_fields(struct["fields"], depth=2)

    return lines + render_fields(schema["fields"], depth=1)


def render_fields(fields: list[dict], depth: int) -> list[str]:
    lines = []
    for field in fields:
        lines.append("  " * depth + render_field(field))
        lines += render_fields(field.get("fields", []), depth + 1)
    return lines


def render_field(field: dict) -> str:
    # A tagged field may omit either of its two ranges, which are then the same.
    versions = field.get("versions") or field["taggedVersions"]
    words = [field["name"], field["type"], versions]

    if "nullableVersions" in field:
        words.append(f"?{field['nullableVersions']}")
    if "tag" in field:
        words.append(f"#{field['tag']}@{field.get('taggedVersions', versions)}")
    # Kafka's generator ignores a default that is an unquoted null (findings/unquoted-null-default.sh).
    if field.get("default") not in (None, ""):
        words.append(f"={as_text(field['default'])}")
    if as_text(field.get("ignorable")) == "true":
        words.append("!")
    if as_text(field.get("mapKey")) == "true":
        words.append("key")
    if "flexibleVersions" in field:
        words.append(f"fx{field['flexibleVersions']}")
    if "entityType" in field:
        words.append(f":{field['entityType']}")

    return " ".join(words)


def as_text(value: object) -> str:
    """Returns a value as text, because the schemas write numbers and Booleans both with and without quotes."""
    return value if isinstance(value, str) else json.dumps(value)


def main() -> int:
    ours = read_ours()
    kafkas = read_kafkas(Path(sys.argv[1]))
    names = sorted(ours.keys() | kafkas.keys())

    different = [name for name in names if ours.get(name) != kafkas.get(name)]
    for name in different:
        diff = difflib.unified_diff(ours.get(name, []), kafkas.get(name, []), "Thalweg", "Kafka", lineterm="")
        print(f"{name}:", *diff, sep="\n", end="\n\n")

    print(f"{len(names) - len(different)} messages match, {len(different)} differ")
    return 1 if different else 0


sys.exit(main())
