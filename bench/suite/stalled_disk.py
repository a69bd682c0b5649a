"""The case in which one node's disk hangs while producers write to many partitions."""

import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import encoded
import wire
from catalog import STALL_PARTITIONS, STALL_PRODUCERS_PER_NODE, STALL_SECONDS
from clients import start_thread
from cluster import BenchError, Cluster, Node, create_topic, wait_until
from results import Round
from session import Session

TOPIC = "load"
DISK_GIB = 8
LEAD_IN_SECONDS = 15
SAMPLE_INTERVAL_SECONDS = 0.1
# After this time without a response, a producer sends its requests again on a new connection.
REQUEST_TIMEOUT_SECONDS = 5
RETRY_BACKOFF_SECONDS = 0.1
RECOVERY_TIMEOUT_SECONDS = 600


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


@contextmanager
def loop_file_system(parent: Path, gibibytes: int) -> Iterator[Path]:
    """Mounts a new ext4 file system whose device is a sparse file in `parent`."""
    with tempfile.TemporaryDirectory(prefix="disk-", dir=parent) as directory:
        image = Path(directory, "image")
        mount_point = Path(directory, "mount")
        mount_point.mkdir()

        run("truncate", f"--size={gibibytes}G", image)
        run("mkfs.ext4", "-q", image)
        run("mount", "-o", "loop", image, mount_point)
        try:
            yield mount_point
        finally:
            run("umount", "--lazy", mount_point)


@contextmanager
def frozen(mount_point: Path) -> Iterator[None]:
    """Freezes a file system. It would block every `sync` on the machine, so it thaws even if this process is killed."""
    thaw_at_end_of_input = ["sh", "-c", 'read -r _; fsfreeze --unfreeze "$0"', str(mount_point)]

    with subprocess.Popen(thaw_at_end_of_input, stdin=subprocess.PIPE, start_new_session=True):
        run("fsfreeze", "--freeze", mount_point)
        yield


def produce(node: Node, healthy_address: str, stop: threading.Event) -> None:
    """Sends one record to every partition that `node` leads, again and again. Retries after any error."""
    batch = encoded.encode_batch(records=1)

    while not stop.wait(RETRY_BACKOFF_SECONDS):
        with suppress(OSError, wire.BrokerError):
            partitions = wire.describe(healthy_address, [TOPIC])
            led = [index for (_, index), partition in partitions.items() if partition.leader == node.id]
            if led:
                send_until(stop, node.address, encoded.encode_request(TOPIC, led, batch))


def send_until(stop: threading.Event, address: str, request: bytes) -> None:
    with wire.connect(address) as connection:
        connection.socket.settimeout(REQUEST_TIMEOUT_SECONDS)
        connection.socket.sendall(request * (encoded.WINDOW - 1))

        while not stop.is_set():
            connection.socket.sendall(request)
            encoded.check_response(connection.receive())


@contextmanager
def producers(cluster: Cluster) -> Iterator[None]:
    stop = threading.Event()
    threads = [start_thread(produce, node, cluster.address, stop) for node in cluster.nodes * STALL_PRODUCERS_PER_NODE]
    try:
        yield
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def peak_memory_mb(cluster: Cluster, seconds: float) -> dict[Node, float]:
    """Returns the highest memory usage of each node during the next `seconds`."""
    peaks = dict.fromkeys(cluster.nodes, 0.0)

    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        peaks = {node: max(peak, node.memory_bytes() / 1e6) for node, peak in peaks.items()}
        time.sleep(SAMPLE_INTERVAL_SECONDS)

    return peaks


def in_sync_counts(cluster: Cluster) -> set[int]:
    return {len(partition.isr) for partition in wire.describe(cluster.address, [TOPIC]).values()}


def measure(session: Session, system: str) -> list[Round]:
    with ExitStack() as stack:
        # Freezing the outer file system stalls the device of the inner one, whose page cache still accepts writes.
        outer = stack.enter_context(loop_file_system(session.options.data_dir, 2 * DISK_GIB))
        inner = stack.enter_context(loop_file_system(outer, DISK_GIB))

        cluster = stack.enter_context(session.cluster(system, 3))
        *others, victim = cluster.nodes
        victim.settings["log.dirs"] = str(inner / "data")
        cluster.start()
        create_topic(cluster.address, TOPIC, STALL_PARTITIONS)
        idle = peak_memory_mb(cluster, 1)

        with producers(cluster):
            before = peak_memory_mb(cluster, LEAD_IN_SECONDS)
            with frozen(outer):
                during = peak_memory_mb(cluster, STALL_SECONDS)
                if 3 in in_sync_counts(cluster):
                    raise BenchError(f"node {victim.id} is still in sync, so its disk has not stalled")
            resumed_at = time.monotonic()

        wait_until("three replicas in sync", lambda: in_sync_counts(cluster) == {3}, RECOVERY_TIMEOUT_SECONDS, 1)

        values = {
            "idle_mb": idle[victim],
            "before_mb": before[victim],
            "stalled_mb": during[victim],
            "others_mb": max(during[node] for node in others),
            "in_sync_seconds": time.monotonic() - resumed_at,
        }
        return [values]
