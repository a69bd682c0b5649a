"""A producer that sends the same encoded requests repeatedly, so that almost all CPU time is left for the brokers."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import wire
from cluster import BenchError

KEY_BYTES = 8
VALUE_BYTES = 100
# This many records fill the Java producer's default batch of 16 KiB.
BATCH_RECORDS = 138
# The Java producer's default number of requests in flight on a connection.
WINDOW = 5

PRODUCE_KEY = 0
PRODUCE_VERSION = 9
ACKS_ALL = -1
CRC32C_POLYNOMIAL = 0x82F63B78


def produce_until(address: str, topic: str, deadline: float, max_records: int) -> int:
    """Writes to all partitions of a topic until `deadline`, or up to `max_records` but at least one batch to each.

    Returns the number of records, after checking that the topic has grown by exactly those that were acknowledged.
    """
    with wire.connect(address) as connection:
        brokers, partitions = connection.metadata([topic])

    stored_before = sum(wire.end_offsets(address, [topic]).values())
    by_leader: dict[int, list[int]] = {}
    for (_, index), partition in partitions.items():
        by_leader.setdefault(partition.leader, []).append(index)

    batch = encode_batch(BATCH_RECORDS)
    max_requests = max(max_records // (BATCH_RECORDS * len(partitions)), 1)

    def produce_to(leader: int) -> int:
        request = encode_request(topic, by_leader[leader], batch)
        requests = send_repeatedly(brokers[leader], request, deadline, max_requests)
        return requests * len(by_leader[leader]) * BATCH_RECORDS

    with ThreadPoolExecutor(len(by_leader)) as pool:
        acknowledged = sum(pool.map(produce_to, by_leader))

    stored = sum(wire.end_offsets(address, [topic]).values()) - stored_before
    if stored != acknowledged:
        raise BenchError(f"{topic} has {stored} new records, but {acknowledged} were acknowledged")
    return acknowledged


def send_repeatedly(address: str, request: bytes, deadline: float, max_requests: int) -> int:
    """Returns the number of requests that were sent. All of them have been acknowledged."""
    sent = 0
    with wire.connect(address) as connection:
        while sent < max_requests and time.monotonic() < deadline:
            if sent >= WINDOW:
                check_response(connection.receive())
            connection.socket.sendall(request)
            sent += 1

        for _ in range(min(sent, WINDOW)):
            check_response(connection.receive())

    return sent


def check_response(response: wire.Reader) -> None:
    for _ in response.items():
        topic = response.string()
        for _ in response.items():
            (index,) = response.unpack("i")
            response.check_error(f"Produce to {topic}-{index}")

            # The offsets and the timestamp, the empty list of record errors, and the null error message.
            response.unpack("qqqBB")
            response.skip_tags()
        response.skip_tags()


def encode_request(topic: str, partitions: list[int], batch: bytes) -> bytes:
    """Returns a frame with one batch for each partition."""
    records = wire.varint(len(batch) + 1) + batch
    partition_data = wire.array(wire.pack("i", index) + records for index in partitions)
    topic_data = wire.array([wire.string(topic) + partition_data])

    body = wire.NULL + wire.pack("hi", ACKS_ALL, wire.TIMEOUT_SECONDS * 1000) + topic_data
    return wire.frame(PRODUCE_KEY, PRODUCE_VERSION, body)


def encode_batch(records: int) -> bytes:
    """Returns a batch without a producer ID, because sequence numbers would change its bytes in every request."""
    now_ms = time.time_ns() // 1_000_000
    attributes_and_times = wire.pack("hiqq", 0, records - 1, now_ms, now_ms)
    no_producer = wire.pack("qhi", -1, -1, -1)
    body = b"".join(encode_record(index) for index in range(records))
    checksummed = attributes_and_times + no_producer + wire.pack("i", records) + body

    epoch_magic_and_crc = wire.pack("ibI", -1, 2, crc32c(checksummed))
    length = len(epoch_magic_and_crc) + len(checksummed)
    return wire.pack("qi", 0, length) + epoch_magic_and_crc + checksummed


def encode_record(offset_delta: int) -> bytes:
    attributes_and_time_delta = bytes(2)
    key = signed_varint(KEY_BYTES) + os.urandom(KEY_BYTES)
    value = signed_varint(VALUE_BYTES) + os.urandom(VALUE_BYTES)
    no_headers = signed_varint(0)

    body = attributes_and_time_delta + signed_varint(offset_delta) + key + value + no_headers
    return signed_varint(len(body)) + body


def signed_varint(value: int) -> bytes:
    """Returns the zigzag encoding of a value that is not negative."""
    return wire.varint(value << 1)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (CRC32C_POLYNOMIAL if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF
