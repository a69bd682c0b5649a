#!/usr/bin/env bash
# Affects: FastStream applications that consume plain text or bytes, such as codes, IDs or measurements from other
# applications. Anything that is valid JSON is parsed first, so a str handler never receives "4200" or "12E4". An error
# is logged, the offset is committed and the record is lost.
# Workaround: give the subscriber a custom decoder (decoder=...), or have producers set the header content-type:
# text/plain.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "numbers-are-no-text: faststream 0.7.8, aiokafka 0.14.0 (broker: the mock in confluent-kafka 2.16.2)"
echo "Expected: a string handler receives the topic's five strings unchanged."

cat > read.py <<'PY'
import asyncio

from confluent_kafka import Consumer, Producer, TopicPartition
from faststream.kafka import KafkaBroker

producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})
node = next(iter(producer.list_topics(timeout=30).brokers.values()))
address = f"{node.host}:{node.port}"
broker = KafkaBroker(address, logger=None)
finished = asyncio.Event()


@broker.subscriber("codes", group_id="stock", auto_offset_reset="earliest")
async def handle(code: str):
    print("handled:", code)
    if code == "end":
        finished.set()


async def main():
    for code in ["0042", "4200", "12E4", '"quoted"', "end"]:
        print("produced:", code)
        producer.produce("codes", code.encode(), partition=0)
    producer.flush()
    async with broker:
        await broker.start()
        await asyncio.wait_for(finished.wait(), 60)


asyncio.run(main())
group = Consumer({"bootstrap.servers": address, "group.id": "stock", "log_level": 0})
print("committed:", group.committed([TopicPartition("codes", 0)], timeout=30)[0].offset, "of 5")
PY

{
  python3 -m venv venv
  venv/bin/pip install "faststream[kafka]==0.7.8" aiokafka==0.14.0 confluent-kafka==2.16.2
} > install.log 2>&1 || { cat install.log; exit 1; }

venv/bin/python read.py 2> errors | tee seen || { cat errors; exit 1; }
cat > recorded <<'TEXT'
produced: 0042
produced: 4200
produced: 12E4
produced: "quoted"
produced: end
handled: 0042
handled: quoted
handled: end
committed: 5 of 5
TEXT
diff recorded seen || { echo "numbers-are-no-text: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "numbers-are-no-text: as recorded"
