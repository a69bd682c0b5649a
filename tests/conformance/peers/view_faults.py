"""The faults that `--faults` injects while views work on a wave.

Each fault calls `send` once, which writes the first half of the wave, and returns what it has done. The second half
follows when the cluster is ready again.
"""

import collections
import concurrent.futures
import shutil
import signal
import time

# What a fault needs to know about a round. `catch_up` waits until the views have read what was sent.
Round = collections.namedtuple("Round", "cluster rng sources results send catch_up")

# A fault that `loses_records` may change what the sources contain, and may make views fail.
Fault = collections.namedtuple("Fault", "inject loses_records nodes")

# The topics that an unclean election affects at once.
ELECTED_TOPICS = 8


def internal_topics(cluster):
    return sorted(name for name in cluster.topics() if name.endswith(("-changelog", "-repartition")))


def sample(rng, topics, count):
    return rng.sample(topics, min(count, len(topics)))


def recreate(cluster, topic):
    """Deletes a topic, and creates it again with the default configs."""
    partitions = len(cluster.topics()[topic].partitions)

    cluster.thalweg("topic", "delete", topic)
    cluster.thalweg("topic", "create", topic, "--partitions", partitions)


def discard_state(round_):
    cluster = round_.cluster
    index = round_.rng.randrange(len(cluster.nodes))

    round_.send()
    cluster.nodes[index].stop(round_.rng.choice([signal.SIGTERM, signal.SIGKILL]))
    shutil.rmtree(cluster.home / f"state{index}")
    cluster.nodes[index].start()

    return f"discarded the local state of node {index}"


def recreate_results(round_):
    topics = sample(round_.rng, round_.results, 3)

    round_.send()
    round_.catch_up()
    for topic in topics:
        recreate(round_.cluster, topic)

    # A view that has written to its new topic cannot be computed again, so the second half waits.
    round_.catch_up()
    return f"recreated the results {', '.join(topics)}"


def replace_topics(round_):
    """Recreates a source, and deletes or recreates some results and internal topics."""
    cluster, rng = round_.cluster, round_.rng
    source = rng.choice(round_.sources)
    others = sample(rng, round_.results + internal_topics(cluster), 6)

    round_.send()
    for topic in others[::2]:
        cluster.thalweg("topic", "delete", topic)
    for topic in [source, *others[1::2]]:
        recreate(cluster, topic)

    return f"deleted {', '.join(others[::2])}, and recreated {', '.join([source, *others[1::2]])}"


def elect_unclean(round_):
    """Makes some topics lose the first half of the wave, or what the views have computed from it."""
    cluster, rng = round_.cluster, round_.rng
    leader, follower = rng.sample(range(len(cluster.nodes)), 2)
    others = sample(rng, round_.results + internal_topics(cluster), ELECTED_TOPICS - 1)
    topics = [rng.choice(round_.sources), *others]

    def has_replicas(topic):
        return all(sorted(p.isrs) == sorted([leader, follower]) for p in cluster.topics()[topic].partitions.values())

    def has_leaders(topic):
        cluster.thalweg("cluster", "elect", "--topic", topic, "--unclean", check=False)
        return all(partition.leader == follower for partition in cluster.topics()[topic].partitions.values())

    cluster.thalweg("cluster", "health", "--wait")
    for topic in topics:
        cluster.thalweg("config", "set", "--topic", topic, "min.insync.replicas=1")
        cluster.thalweg("cluster", "move", topic, "--to", f"{leader},{follower}", "--execute")
    cluster.wait_until(lambda: all(map(has_replicas, topics)), "the topics have two replicas")

    cluster.nodes[follower].stop(signal.SIGTERM)
    round_.send()
    round_.catch_up()

    # The last node needs the follower for a quorum.
    cluster.nodes[leader].stop(signal.SIGKILL)
    cluster.nodes[follower].start()
    cluster.wait_until(lambda: all(map(has_leaders, topics)), "the follower leads the topics")
    cluster.nodes[leader].start()

    return f"elected node {follower}, which was out of sync, for {', '.join(topics)}"


def restore_backup(round_):
    """Takes a backup while records arrive, or just after them, loses all disks, and restores it."""
    cluster, rng = round_.cluster, round_.rng

    with concurrent.futures.ThreadPoolExecutor() as pool:
        sent = pool.submit(round_.send)
        time.sleep(rng.choice([0, 0.1, 0.5, 3]))
        cluster.thalweg("cluster", "backup", "--now")
        sent.result()

    for index, node in enumerate(cluster.nodes):
        node.stop(signal.SIGKILL)
        shutil.rmtree(cluster.home / f"data{index}")
    for node in cluster.nodes:
        node.start()

    cluster.wait_until_ready()
    cluster.thalweg("cluster", "restore", "--config", cluster.home / "node0.properties", "--take-over", "--yes")
    return "restored a backup"


FAULTS = {
    "state": Fault(discard_state, loses_records=False, nodes=1),
    "results": Fault(recreate_results, loses_records=False, nodes=1),
    "topics": Fault(replace_topics, loses_records=True, nodes=1),
    "election": Fault(elect_unclean, loses_records=True, nodes=3),
    "restore": Fault(restore_backup, loses_records=True, nodes=1),
}
