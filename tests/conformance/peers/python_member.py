"""A consumer group member that uses confluent-kafka (librdkafka) or kafka-python (pure Python).

  python_member.py confluent|pure ADDRESS GROUP TOPIC [KEY=VALUE]..

Prints one line per event, in order. On SIGTERM, it leaves the group and exits.

  assigned P | read P FROM TO | committed P OFFSET | refused WHY | revoked P | lost P | end

seek=MS starts reading at that timestamp. FROM is the first offset that a poll returned and TO is one past the last. The
member commits synchronously after each poll.
"""
import signal
import sys

stopping = False


def stop(*_):
    global stopping
    stopping = True


def say(*words):
    print(*words, flush=True)


def ranges(records):
    """Returns each partition's offset range as (partition, first, end). A gap is a bug."""
    read = {}
    for partition, offset in records:
        first, end = read.get(partition, (offset, offset))
        if offset != end:
            sys.exit(f"partition {partition}: {offset} after {end - 1}")
        read[partition] = (first, offset + 1)
    return read


def confluent(address, group, topic, seek, options):
    from confluent_kafka import Consumer, KafkaException, TopicPartition

    # librdkafka 2.16.1 can stall before its first join until its next periodic refresh, by default for five minutes.
    consumer = Consumer({"bootstrap.servers": address, "group.id": group, "enable.auto.commit": False,
                         "auto.offset.reset": "earliest", "reconnect.backoff.ms": 20, "reconnect.backoff.max.ms": 200,
                         "fetch.wait.max.ms": 50, "fetch.error.backoff.ms": 20,
                         "topic.metadata.refresh.interval.ms": 3000, **options})

    # Offsets read but not committed. A commit rejected in a rebalance is retried for the retained partitions.
    uncommitted = {}

    def tell(word):
        def told(_, partitions):
            for one in partitions:
                uncommitted.pop(one.partition, None)
                say(word, one.partition)
        return told

    def assigned(_, partitions):
        tell("assigned")(_, partitions)
        if seek is not None:
            asked = [TopicPartition(topic, one.partition, seek) for one in partitions]
            found = consumer.offsets_for_times(asked, timeout=30)
            (consumer.incremental_assign if options.get("group.protocol") == "consumer" else consumer.assign)(found)

    consumer.subscribe([topic], on_assign=assigned, on_revoke=tell("revoked"), on_lost=tell("lost"))
    while not stopping:
        polled = consumer.consume(500, 0.05)
        records = [(one.partition(), one.offset()) for one in polled if not one.error()]
        for problem in [one.error() for one in polled if one.error()]:
            if not problem.retriable():
                say("refused", problem)
        read = ranges(records)
        for partition, (first, end) in read.items():
            say("read", partition, first, end)
            uncommitted[partition] = end
        if not uncommitted:
            continue
        try:
            done = consumer.commit(offsets=[TopicPartition(topic, *one) for one in uncommitted.items()], asynchronous=False)
        except KafkaException as problem:
            say("refused", problem)
            continue
        for one in done:
            if one.error:
                say("refused", one.error)
            else:
                say("committed", one.partition, one.offset)
                uncommitted.pop(one.partition, None)
    consumer.close()


def pure(address, group, topic, seek, options):
    from kafka import ConsumerRebalanceListener, KafkaConsumer, OffsetAndMetadata, TopicPartition
    from kafka.errors import KafkaError

    uncommitted = {}
    # The client cannot send requests from its callbacks.
    to_seek = []
    # Previously assigned partitions. The client may resume these at its own stale position:
    # findings/rejoin-reads-again.sh.
    had = set()

    class Listener(ConsumerRebalanceListener):
        def on_partitions_assigned(self, assigned):
            for one in assigned:
                say("assigned", one.partition)
            to_seek[:] = assigned if seek is not None or had.intersection(assigned) else []
            had.update(assigned)

        def on_partitions_revoked(self, revoked):
            to_seek.clear()
            for one in revoked:
                uncommitted.pop(one.partition, None)
                say("revoked", one.partition)

    def find_positions():
        if seek is None:
            return {one: consumer.committed(one) or 0 for one in to_seek}
        return {one: found.offset for one, found in consumer.offsets_for_times({one: seek for one in to_seek}).items()}

    consumer = None
    while consumer is None:
        try:
            consumer = KafkaConsumer(bootstrap_servers=address, group_id=group, enable_auto_commit=False,
                                     auto_offset_reset="earliest", reconnect_backoff_ms=20, reconnect_backoff_max_ms=200,
                                     fetch_max_wait_ms=50, **options)
        except KafkaError as problem:
            say("refused", problem)
    consumer.subscribe([topic], listener=Listener())
    while not stopping:
        try:
            polled = consumer.poll(timeout_ms=50)
            positions = find_positions() if to_seek else {}
        except KafkaError as problem:
            # The broker is briefly unavailable. The client reports this and leaves retrying to the caller.
            say("refused", problem)
            continue
        for one, offset in positions.items():
            consumer.seek(one, offset)
            polled.pop(one, None)
        to_seek.clear()
        read = ranges((where.partition, one.offset) for where, some in polled.items() for one in some)
        for partition, (first, end) in read.items():
            say("read", partition, first, end)
            uncommitted[partition] = end
        if not uncommitted:
            continue
        offsets = {TopicPartition(topic, p): OffsetAndMetadata(end, "", -1) for p, end in uncommitted.items()}
        try:
            consumer.commit(offsets)
        except KafkaError as problem:
            say("refused", problem)
            continue
        for partition, end in uncommitted.items():
            say("committed", partition, end)
        uncommitted.clear()
    consumer.close()


def main():
    client, address, group, topic, *options = sys.argv[1:]
    signal.signal(signal.SIGTERM, stop)
    settings = dict(one.split("=", 1) for one in options)
    numbers = {key: int(value) if value.isdigit() else value for key, value in settings.items()}
    {"confluent": confluent, "pure": pure}[client](address, group, topic, numbers.pop("seek", None), numbers)
    say("end")


main()
