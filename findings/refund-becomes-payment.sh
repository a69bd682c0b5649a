#!/usr/bin/env bash
# Affects: applications that write events as Avro JSON with dataclasses-avroschema. If a field can hold one of several
# dataclasses, decoding picks the first one whose fields are present, even if the JSON names another. A refund is
# decoded as a payment and loses its reason, without an error.
# Workaround: use the binary encoding or pydantic models (AvroBaseModel). Both decode what was written.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "refund-becomes-payment: dataclasses-avroschema 0.71.1"
echo "Expected: the refund that was written, in both encodings."

cat > events.py <<'PY'
from dataclasses import dataclass
from typing import Union

from dataclasses_avroschema import AvroModel


@dataclass
class Payment(AvroModel):
    order: int


@dataclass
class Refund(AvroModel):
    order: int
    reason: str


@dataclass
class Event(AvroModel):
    what: Union[Payment, Refund]


for form in ["avro", "avro-json"]:
    written = Event(Refund(7, "broken")).serialize(serialization_type=form)
    print(form, written)
    print("  reads as", Event.deserialize(written, serialization_type=form).what)
PY

{
  python3 -m venv venv
  venv/bin/pip install dataclasses-avroschema==0.71.1 fastavro==1.14.0
} > install.log 2>&1 || { cat install.log; exit 1; }

venv/bin/python events.py 2> errors | tee seen || { cat errors; exit 1; }
cat > recorded <<'TEXT'
avro b'\x02\x0e\x0cbroken'
  reads as Refund(order=7, reason='broken')
avro-json b'{"what": {"Refund": {"order": 7, "reason": "broken"}}}'
  reads as Payment(order=7)
TEXT
diff recorded seen || { echo "refund-becomes-payment: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "refund-becomes-payment: as recorded"
