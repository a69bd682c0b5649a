"""A librdkafka producer that measures how long each partition goes without acknowledging a record.

  failover.py BOOTSTRAP TOPIC PARTITIONS [NAME=VALUE..]

Continuously sends records to each partition of a topic. Reads one command per line and responds with one JSON object:

  begin    starts sending; responds once every partition acknowledges records
  settle   waits until each partition acknowledges a record sent after this command, then stops sending; reports each
           partition's longest gap in milliseconds and the number of failed records
  check    reads all records back and reports how many acknowledged records were lost or duplicated
"""
import json
import select
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

PATIENCE = 120
EVERY = 0.002
# Maximum unacknowledged records per partition. The client's queue holds 100,000 records in total.
QUEUED_MAX = 10_000


class Load:
    def __init__(self, bootstrap, topic, partitions, configs):
        self.bootstrap, self.topic, self.partitions = bootstrap, topic, range(partitions)
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "linger.ms": 0,
                                  "retry.backoff.ms": 20, "retry.backoff.max.ms": 100,
                                  "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 100, "log_level": 0, **configs})
        self.confirmed = {partition: [] for partition in self.partitions}
        self.last = dict.fromkeys(self.partitions, time.monotonic())
        self.longest = dict.fromkeys(self.partitions, 0.0)
        self.sent = dict.fromkeys(self.partitions, 0)
        self.number = self.errors = 0
        self.is_sending = False

    def report(self, error, message):
        if error:
            self.errors += 1
            self.sent[message.partition()] -= 1
            return
        now, partition = time.monotonic(), message.partition()
        self.longest[partition] = max(self.longest[partition], now - self.last[partition])
        self.last[partition] = now
        self.confirmed[partition].append(int(message.value()))

    def send(self):
        for partition in self.partitions:
            if self.sent[partition] - len(self.confirmed[partition]) < QUEUED_MAX:
                self.producer.produce(self.topic, value=str(self.number), partition=partition, on_delivery=self.report)
                self.sent[partition] += 1
        self.number += 1
        self.producer.poll(EVERY)

    def send_until_confirmed(self):
        """Sends until each partition has acknowledged a record sent during this call."""
        since, end = self.number, time.monotonic() + PATIENCE
        while not all(confirmed and confirmed[-1] >= since for confirmed in self.confirmed.values()):
            if time.monotonic() > end:
                sys.exit(f"timed out after {PATIENCE} s waiting for every partition to acknowledge a record")
            self.send()

    def begin(self):
        # The first call rediscovers the leaders, so that the second finishes on all partitions at the same time.
        self.send_until_confirmed()
        self.send_until_confirmed()
        self.longest = dict.fromkeys(self.partitions, 0.0)
        self.errors, self.is_sending = 0, True
        return {}

    def settle(self):
        self.send_until_confirmed()
        self.producer.flush(PATIENCE)
        self.is_sending = False
        return {"gaps_ms": [self.longest[partition] * 1000 for partition in self.partitions], "errors": self.errors}

    def check(self):
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": "check", "enable.auto.commit": False, "log_level": 0})
        lost = doubled = 0
        for partition, sent in self.confirmed.items():
            end = consumer.get_watermark_offsets(TopicPartition(self.topic, partition), timeout=30)[1]
            consumer.assign([TopicPartition(self.topic, partition, 0)])
            got = []
            while consumer.position([TopicPartition(self.topic, partition)])[0].offset < end:
                got += [int(message.value()) for message in consumer.consume(10_000, 1) if not message.error()]
            lost += len(set(sent) - set(got))
            doubled += len(got) - len(set(got))
        consumer.close()
        return {"lost": lost, "doubled": doubled}


def main():
    bootstrap, topic, partitions, *configs = sys.argv[1:]
    load = Load(bootstrap, topic, int(partitions), dict(config.split("=") for config in configs))
    while True:
        if not load.is_sending or select.select([sys.stdin], [], [], 0)[0]:
            command = sys.stdin.readline().strip()
            if not command:
                return
            print(json.dumps(getattr(load, command)()), flush=True)
        else:
            load.send()


main()
