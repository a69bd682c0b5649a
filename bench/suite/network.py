"""Slow links between processes on one machine."""

import ctypes
import os
import queue
import socket
import subprocess
import threading
import time
from contextlib import suppress

CLONE_NEWNET = 0x4000_0000
# This range is reserved for benchmarking (RFC 2544).
SUBNET = "198.19.0"
RELAY_CHUNK_BYTES = 512 << 10
RELAY_QUEUED_CHUNKS = 256

# Each chunk has a delivery time, a buffer and a size. None marks the end of the stream.
ChunkQueue = queue.Queue[tuple[float, memoryview, int] | None]

libc = ctypes.CDLL(None, use_errno=True)


def open_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


def enter_new_namespace() -> int:
    if libc.unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "failed to create a network namespace; run this case as root")
    return open_namespace()


def enter_namespace(namespace: int) -> None:
    if libc.setns(namespace, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "failed to switch the network namespace")


def run(*commands: str) -> None:
    for command in commands:
        subprocess.run(command.split(), check=True)


class ShapedNetwork:
    """One network namespace per node, each behind a link with a limited rate in both directions.

    Until `close`, the calling thread and the threads that it starts are in another namespace, which holds the bridge.
    The namespaces have no names, so the kernel removes them when the processes exit.
    """

    def __init__(self) -> None:
        self.original = open_namespace()
        self.bridge = enter_new_namespace()
        self.nodes: dict[int, int] = {}

    def connect_nodes(self, count: int, megabits: int) -> None:
        run("ip link set lo up", "ip link add hub up type bridge", f"ip address add {SUBNET}.254/24 dev hub")
        shape = f"root tbf rate {megabits}mbit burst 128kb latency 100ms"
        for node in range(1, count + 1):
            self.nodes[node] = enter_new_namespace()
            run(
                f"ip link add eth0 type veth peer name node{node} netns /proc/{os.getpid()}/fd/{self.bridge}",
                f"ip address add {SUBNET}.{node}/24 dev eth0",
                "ip link set eth0 up",
                "ip link set lo up",
                f"tc qdisc add dev eth0 {shape}",
            )
            enter_namespace(self.bridge)
            run(f"ip link set node{node} master hub up", f"tc qdisc add dev node{node} {shape}")

    def command_prefix(self, node: int) -> list[str]:
        return ["nsenter", f"--net=/proc/{os.getpid()}/fd/{self.nodes[node]}"]

    def close(self) -> None:
        enter_namespace(self.original)
        for namespace in [self.original, self.bridge, *self.nodes.values()]:
            os.close(namespace)


class DelayRelay:
    """Forwards connections to a local port, delaying the bytes in each direction and limiting their total rate.

    The relay works without root and without the netem qdisc, which many kernels lack. It terminates TCP, so it delays
    requests and responses but does not reproduce TCP's window limits.
    """

    def __init__(self, target_port: int, bytes_per_second: float) -> None:
        self.delay_seconds = 0.0
        self.target_port, self.bytes_per_second = target_port, bytes_per_second
        self.lock = threading.Lock()
        self.free_buffers: list[memoryview] = []
        # For each direction, the time at which the link finishes sending the bytes received so far.
        self.busy_until = [0.0, 0.0]
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self) -> None:
        # Accepting fails once the relay is closed.
        with suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=(self.listener.accept()[0],), daemon=True).start()

    def serve(self, client: socket.socket) -> None:
        # If the node is not listening, the client sees a closed connection and retries.
        with client, suppress(ConnectionError), socket.create_connection(("127.0.0.1", self.target_port)) as server:
            threads = []
            for direction, (source, sink) in enumerate([(client, server), (server, client)]):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                chunks = ChunkQueue(RELAY_QUEUED_CHUNKS)
                threads.append(threading.Thread(target=self.receive, args=(source, chunks, direction), daemon=True))
                threads.append(threading.Thread(target=self.deliver, args=(chunks, sink), daemon=True))
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    def receive(self, source: socket.socket, chunks: ChunkQueue, direction: int) -> None:
        with suppress(OSError):
            while True:
                try:
                    buffer = self.free_buffers.pop()
                except IndexError:
                    buffer = memoryview(bytearray(RELAY_CHUNK_BYTES))
                size = source.recv_into(buffer)
                if not size:
                    break
                with self.lock:
                    sent = max(self.busy_until[direction], time.monotonic()) + size / self.bytes_per_second
                    self.busy_until[direction] = sent
                chunks.put((sent + self.delay_seconds, buffer, size))
        chunks.put(None)

    def deliver(self, chunks: ChunkQueue, sink: socket.socket) -> None:
        # Keep draining the queue after the sink has failed, so that the receiving thread can finish.
        while chunk := chunks.get():
            due, buffer, size = chunk
            if (remaining := due - time.monotonic()) > 0:
                time.sleep(remaining)
            with suppress(OSError):
                sink.sendall(buffer[:size])
            self.free_buffers.append(buffer)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
