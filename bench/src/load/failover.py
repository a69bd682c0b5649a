"""A librdkafka producer that times for how long a partition confirms nothing.

  failover.py BOOTSTRAP TOPIC PARTITIONS [NAME=VALUE..]

Sends one record after the other to each partition of a topic. Commands come a line each, and each is answered with one JSON object:

  begin    begins to send; answers when every partition confirms records
  settle   waits until each partition has confirmed a record that was sent since, and stops sending; says each partition's longest gap
           in milliseconds, and how many records failed
  check    reads everything back and says how many confirmed records were lost or doubled
"""
import json
import select
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

PATIENCE = 120
EVERY = 0.002
# Of a partition; the client's own queue holds 100,000 records of all.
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
        """Returns when each partition has confirmed a record that is sent from now on."""
        since, end = self.number, time.monotonic() + PATIENCE
        while not all(confirmed and confirmed[-1] >= since for confirmed in self.confirmed.values()):
            if time.monotonic() > end:
                sys.exit(f"not within {PATIENCE} s")
            self.send()

    def begin(self):
        # The first time finds the leaders again, so the second one ends with all partitions at the same moment.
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
