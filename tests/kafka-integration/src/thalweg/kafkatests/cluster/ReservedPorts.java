package thalweg.kafkatests.cluster;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.StandardProtocolFamily;
import java.net.StandardSocketOptions;
import java.nio.channels.SocketChannel;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.common.utils.Utils;

/**
 * The loopback ports of one cluster. Each port is bound but not listening. A node can listen on it, and Linux does not
 * assign it to another process, even while the node restarts.
 */
final class ReservedPorts {
    private record Listener(int nodeId, String name) {}

    private final Map<Listener, SocketChannel> sockets = new HashMap<>();

    /** Returns the port of a listener, and reserves it on the first call. */
    synchronized int port(int nodeId, String listenerName) {
        SocketChannel socket = sockets.computeIfAbsent(new Listener(nodeId, listenerName), listener -> reserve());
        return socket.socket().getLocalPort();
    }

    synchronized void release() {
        sockets.values().forEach(socket -> Utils.closeQuietly(socket, "reserved port"));
        sockets.clear();
    }

    private static SocketChannel reserve() {
        try {
            SocketChannel socket = SocketChannel.open(StandardProtocolFamily.INET);
            socket.bind(new InetSocketAddress("127.0.0.1", 0));

            // With this option set earlier, `bind` could select a port that another test has reserved.
            socket.setOption(StandardSocketOptions.SO_REUSEADDR, true);
            return socket;
        } catch (IOException error) {
            throw new UncheckedIOException("cannot reserve a port", error);
        }
    }
}
