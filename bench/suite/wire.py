"""A minimal Kafka protocol client, for administration and for observing a cluster.

Unlike a client library, it sends each request to the node that the caller names, and requests the metadata of all
topics only when told to. It uses one flexible version of each API.
"""

import socket
import struct
import uuid
from collections.abc import Iterable
from contextlib import closing
from typing import Any, NamedTuple

TIMEOUT_SECONDS = 120
NO_TAGS = b"\0"
NULL = b"\0"
TOPIC_RESOURCE = 2
FEATURES = ["metadata", "kraft", "group", "transaction", "share", "streams", "eligible.leader.replicas"]

TopicPartition = tuple[str, int]


class BrokerError(Exception):
    """A response contained an error code."""


class Partition(NamedTuple):
    leader: int
    replicas: list[int]
    isr: list[int]


def pack(layout: str, *values: int) -> bytes:
    return struct.pack(">" + layout, *values)


def varint(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + varint(value >> 7)


def string(text: str) -> bytes:
    return varint(len(text.encode()) + 1) + text.encode()


def array(items: Iterable[bytes], suffix: bytes = NO_TAGS) -> bytes:
    """Encodes an array of structs. For an array of plain values, pass an empty `suffix`."""
    encoded = [item + suffix for item in items]
    return varint(len(encoded) + 1) + b"".join(encoded)


def int_array(values: Iterable[int]) -> bytes:
    return array((pack("i", value) for value in values), b"")


def frame(key: int, version: int, body: bytes) -> bytes:
    """Encodes a request with its size and header."""
    request = pack("hhih", key, version, 0, 5) + b"bench" + NO_TAGS + body + NO_TAGS
    return pack("i", len(request)) + request


def encode_assignment(replicas: list[list[int]]) -> bytes:
    """Encodes the replicas of each partition for `Connection.create_topics`."""
    return array(pack("i", index) + int_array(brokers) for index, brokers in enumerate(replicas))


class Reader:
    """Reads the fields of a response in order."""

    def __init__(self, data: bytes) -> None:
        self.data, self.position = data, 0

    def unpack(self, layout: str) -> tuple[Any, ...]:
        values = struct.unpack_from(">" + layout, self.data, self.position)
        self.position += struct.calcsize(">" + layout)
        return values

    def varint(self) -> int:
        (byte,) = self.unpack("B")
        return int(byte) if byte < 0x80 else int(byte & 0x7F) | self.varint() << 7

    def items(self) -> range:
        """Reads the length of an array or string. Null counts as empty."""
        return range(self.varint() - 1)

    def string(self) -> str:
        return str(self.unpack(f"{len(self.items())}s")[0], "utf-8")

    def int_array(self) -> list[int]:
        return list(self.unpack(f"{len(self.items())}i"))

    def skip_tags(self) -> None:
        for _ in range(self.varint()):
            self.varint()
            self.unpack(f"{self.varint()}x")

    def check_error(self, operation: str) -> None:
        (code,) = self.unpack("h")
        if code:
            raise BrokerError(f"{operation} failed with error code {code}")


class Connection:
    """A PLAINTEXT connection to one node."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.responses = self.socket.makefile("rb")

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def call(self, key: int, version: int, body: bytes) -> Reader:
        self.socket.sendall(frame(key, version, body))
        return self.receive()

    def receive(self) -> Reader:
        """Reads the next response, and returns its body."""
        size = int.from_bytes(self.responses.read(4), "big")
        response = Reader(self.responses.read(size))
        if size == 0 or len(response.data) < size:
            raise ConnectionError("the node closed the connection during a request")
        response.unpack("i")
        response.skip_tags()
        return response

    def metadata(self, topics: Iterable[str] | None) -> tuple[dict[int, str], dict[TopicPartition, Partition]]:
        """Returns the address of each live broker, and the partitions of `topics`, or of all topics for None."""
        selection = NULL if topics is None else array(bytes(16) + string(topic) for topic in topics)
        response = self.call(3, 12, selection + pack("??", False, False))
        response.unpack("i")
        brokers, partitions = {}, {}
        for _ in response.items():
            (node,), host, (port,) = response.unpack("i"), response.string(), response.unpack("i")
            brokers[node] = f"{host}:{port}"
            response.string()
            response.skip_tags()
        response.string()
        response.unpack("i")
        for _ in response.items():
            response.check_error("Metadata")
            topic = response.string()
            response.unpack("16s?")
            for _ in response.items():
                _, index, leader, _ = response.unpack("hiii")
                partitions[topic, index] = Partition(leader, response.int_array(), response.int_array())
                response.int_array()
                response.skip_tags()
            response.unpack("i")
            response.skip_tags()
        return brokers, partitions

    def list_offsets(self, partitions: list[TopicPartition]) -> dict[TopicPartition, int]:
        """Returns the end offsets of partitions that this node leads."""
        by_topic: dict[str, list[bytes]] = {}
        for topic, index in partitions:
            by_topic.setdefault(topic, []).append(pack("iiq", index, -1, -1))
        topics = array(string(topic) + array(queries) for topic, queries in by_topic.items())
        response = self.call(2, 6, pack("ib", -1, 0) + topics)
        response.unpack("i")
        offsets = {}
        for _ in response.items():
            topic = response.string()
            for _ in response.items():
                (index,) = response.unpack("i")
                response.check_error(f"ListOffsets for {topic}-{index}")
                offsets[topic, index] = response.unpack("qqi")[1]
                response.skip_tags()
            response.skip_tags()
        return offsets

    def committed_offsets(self, group: str) -> dict[TopicPartition, int]:
        """Returns all committed offsets of a group that this node coordinates."""
        response = self.call(9, 6, string(group) + NULL)
        response.unpack("i")
        offsets = {}
        for _ in response.items():
            topic = response.string()
            for _ in response.items():
                (index, offset, _), _ = response.unpack("iqi"), response.string()
                response.check_error(f"OffsetFetch for {topic}-{index}")
                offsets[topic, index] = offset
                response.skip_tags()
            response.skip_tags()
        response.check_error(f"OffsetFetch for group {group}")
        return offsets

    def create_topics(self, sizes: dict[str, int], assignment: bytes | None = None) -> dict[str, bytes]:
        """Creates topics with three replicas and `min.insync.replicas=2`, and returns their IDs.

        `sizes` gives each topic's partition count, unless `assignment` defines the partitions.
        """
        configs = array([string("min.insync.replicas") + string("2")])
        topics = array(
            string(name)
            + (pack("ih", -1, -1) + assignment if assignment else pack("ih", size, 3) + array([]))
            + configs
            for name, size in sizes.items()
        )
        response = self.call(19, 7, topics + pack("i?", TIMEOUT_SECONDS * 1000, False))
        response.unpack("i")
        ids = {}
        for _ in response.items():
            name, (topic_id, code), message = response.string(), response.unpack("16sh"), response.string()
            if code:
                raise BrokerError(f"creating topic {name} failed with error code {code}: {message}")
            ids[name] = topic_id
            response.unpack("ih")
            for _ in response.items():
                _ = response.string(), response.string(), response.unpack("?b?")
                response.skip_tags()
            response.skip_tags()
        return ids

    def delete_topic(self, topic: str) -> None:
        response = self.call(20, 4, array([string(topic)], b"") + pack("i", TIMEOUT_SECONDS * 1000))
        _ = response.unpack("i"), response.items(), response.string()
        response.check_error(f"deleting topic {topic}")

    def set_topic_config(self, topic: str, key: str, value: str) -> None:
        resource = pack("b", TOPIC_RESOURCE) + string(topic) + array([string(key) + pack("b", 0) + string(value)])
        response = self.call(44, 1, array([resource]) + pack("?", False))
        _ = response.unpack("i"), response.items()
        response.check_error(f"setting {key} on topic {topic}")

    def quorum_leader(self) -> tuple[int, int]:
        """Returns the ID and the epoch of the active controller."""
        response = self.call(55, 0, array([string("__cluster_metadata") + array([pack("i", 0)])]))
        response.check_error("DescribeQuorum")
        _ = response.items(), response.string(), response.items(), response.unpack("i")
        response.check_error("DescribeQuorum")
        leader, epoch = response.unpack("ii")
        return leader, epoch

    def register_broker(self, broker: int, cluster_id: str, port: int) -> int:
        """Registers a broker that supports every feature level, and returns its epoch."""
        listeners = array([string("PLAINTEXT") + string("127.0.0.1") + pack("Hh", port, 0)])
        features = array(string(f"{name}.version") + pack("hh", 0, 0x7FFF) for name in FEATURES)
        identity = pack("i", broker) + string(cluster_id) + uuid.uuid4().bytes
        log_dirs = array([uuid.uuid4().bytes], b"")
        response = self.call(62, 2, identity + listeners + features + NULL + pack("?", False) + log_dirs)
        response.unpack("i")
        response.check_error("BrokerRegistration")
        return int(response.unpack("q")[0])

    def heartbeat(self, broker: int, epoch: int) -> None:
        """Sends a heartbeat which claims that the broker has replayed its registration."""
        response = self.call(63, 0, pack("iqq??", broker, epoch, epoch, False, False))
        response.unpack("i")
        response.check_error("BrokerHeartbeat")

    def shrink_isr(self, broker_epoch: int, topic_id: bytes, index: int, isr: list[int]) -> None:
        """Changes the ISR of a partition that has not changed since its creation, as its leader `isr[0]`."""
        partition = pack("ii", index, 0) + int_array(isr) + pack("bi", 0, 0)
        response = self.call(56, 2, pack("iq", isr[0], broker_epoch) + array([topic_id + array([partition])]))
        response.unpack("i")
        response.check_error("AlterPartition")
        _ = response.items(), response.unpack("16s"), response.items(), response.unpack("i")
        response.check_error("AlterPartition")
        response.unpack("ii")
        if sorted(response.int_array()) != sorted(isr):
            raise BrokerError("AlterPartition did not change the ISR")


def connect(address: str) -> "closing[Connection]":
    return closing(Connection(address))


def describe(address: str, topics: Iterable[str]) -> dict[TopicPartition, Partition]:
    with connect(address) as connection:
        return connection.metadata(topics)[1]


def end_offsets(address: str, topics: Iterable[str]) -> dict[TopicPartition, int]:
    """Returns the end offset of every partition of `topics`. Fails unless each one has a leader that serves it."""
    with connect(address) as connection:
        brokers, partitions = connection.metadata(topics)
    leaders = {partition.leader for partition in partitions.values()}
    if not leaders <= brokers.keys():
        raise BrokerError("a partition has no live leader")
    offsets = {}
    for leader in leaders:
        with connect(brokers[leader]) as connection:
            offsets.update(connection.list_offsets([key for key, one in partitions.items() if one.leader == leader]))
    return offsets
