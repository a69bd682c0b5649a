"""chart_test.py THALWEG DIR [PART...]: runs the Helm chart and the guide's Kubernetes page on a real cluster.

`cargo xtask kubernetes` starts it. The parts in PARTS are independent, and all run by default. The steps of a part
build on each other. DIR is replaced, and keeps the logs.
"""

import base64
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

import gitops
from cluster import DEADLINE_SECONDS, NEW_CERTIFICATE, NODE, NODE_ADDRESS, ZONE, Cluster, apply, get, run, wait_until

ROOT = Path(__file__).resolve().parents[2]
CHART = "thalweg-0.1.0.tgz"
IMAGE = "registry.example/thalweg"
DOMAIN = "default.svc.cluster.local"
RECORD_INTERVAL_SECONDS = 0.1
# The guide's sections that have commands, by heading. Running a section removes it.
SECTIONS = {
    section.partition("\n")[0]: re.findall(r"^```([^\n]+)\n(.*?)^```", section, re.M | re.S)
    for section in (ROOT / "docs/book/kubernetes.md").read_text().split("\n## ")
    if "```sh" in section
}


def guide(heading):
    """Runs the commands of a section of the guide, and checks the output that it shows."""
    output = ""
    for kind, text in SECTIONS.pop(heading):
        if kind == "sh":
            # The test machine may be much slower than Helm's default timeout allows.
            text = text.replace(" --wait ", " --wait --timeout 15m ").replace(" --wait\n", " --wait --timeout 15m\n")
            output = run("bash", "-e", "-o", "pipefail", "-c", text).stdout
        else:
            pattern = ".*".join(re.escape(line).replace(r"\.\.\.", ".*") for line in text.splitlines())
            assert re.search(pattern, output, re.S), f"{heading}: expected\n{text}but got\n{output}"


def upgrade(values, check=True):
    options = ["--reset-then-reuse-values", "--wait", "--timeout=15m", "--set", values]
    return run("helm", "upgrade", "thalweg", CHART, *options, check=check)


def admin(*words, stdin=None, check=True):
    return run("kubectl", "exec", "--stdin", "thalweg-0", "--", "thalweg", *words, stdin=stdin, check=check)


def pods():
    found = get("pods", "--selector=app.kubernetes.io/component=node")["items"]
    return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in found}


def pod_ids():
    return {node: pod["metadata"]["uid"] for node, pod in pods().items()}


def is_ready(pod):
    return any(state["type"] == "Ready" and state["status"] == "True" for state in pod["status"].get("conditions", []))


def wait_for_pods(count):
    wait_until(f"{count} pods are ready", lambda: [is_ready(pod) for pod in pods().values()] == [True] * count)


def probe(node, path):
    """Returns the body of a response from a node's metrics port, or an empty string if it does not respond."""
    address = pods().get(node, {}).get("status", {}).get("podIP")
    try:
        return urllib.request.urlopen(f"http://{address}:9404{path}", timeout=10).read().decode().strip()
    except urllib.error.HTTPError as error:
        return error.read().decode().strip()
    except OSError:
        return ""


def identity():
    """Returns the generated values that an upgrade must keep."""
    objects = get("configmap/thalweg-cluster-id", "secret/thalweg-admin", "secret/thalweg-ca")["items"]
    return [found["data"] for found in objects]


def check_members(brokers, controllers, first_controller=0):
    wait_until("the cluster is healthy", lambda: admin("cluster", "health", check=False).returncode == 0)
    described = json.loads(admin("cluster", "describe", "--output=json").stdout)
    assert described["cluster_id"] == get("configmap/thalweg-cluster-id")["data"]["cluster-id"], described
    racks = {broker["id"]: broker["rack"] for broker in described["brokers"]}
    assert racks == dict.fromkeys(range(brokers), ZONE), described
    quorum = json.loads(admin("cluster", "quorum", "--output=json").stdout)["replicas"]
    voters = sorted(one["node"] for one in quorum if one["role"] == "voter")
    assert voters == list(range(first_controller, first_controller + controllers)), quorum


def min_isr(topic):
    entry = admin("config", "get", f"--topic={topic}", "min.insync.replicas", "--output=json").stdout
    return int(json.loads(entry)["value"])


def delete_release():
    """Deletes what a part has left, whether or not Helm installed it."""
    run("helm", "uninstall", "thalweg", "--ignore-not-found", "--wait")

    kinds = "all,persistentvolumeclaims,configmaps,secrets,poddisruptionbudgets,networkpolicies,serviceaccounts"
    kinds += ",roles,rolebindings,clusterroles,clusterrolebindings"
    run("kubectl", "delete", kinds, "--selector=app.kubernetes.io/instance=thalweg")


def check_upgrade_fails(values, reason):
    before = pod_ids(), get("statefulset/thalweg")["spec"]
    assert upgrade(values, check=False).returncode != 0, f"the upgrade to {values} succeeded"
    log = run("kubectl", "logs", "job/thalweg-drain").stdout
    assert reason in log, log
    assert (pod_ids(), get("statefulset/thalweg")["spec"]) == before, "a failed upgrade changed the pods"


def connect(node, port):
    """Opens a TLS connection to a node without a client certificate."""
    plain = socket.create_connection((pods()[node]["status"]["podIP"], port), timeout=DEADLINE_SECONDS)
    context = ssl.create_default_context(cafile="ca.crt")
    return context.wrap_socket(plain, server_hostname=f"thalweg-{node}.thalweg-nodes.{DOMAIN}")


class Load:
    """A producer outside the cluster that writes consecutive numbers until it is stopped."""

    def __init__(self):
        command = ["thalweg", "produce", "orders", "--raw", "--command-config=shop.properties", "--timeout=300"]
        self.producer = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, bufsize=1)
        self.sent, self.stopping = 0, threading.Event()
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()

    def write(self):
        while not self.stopping.wait(RECORD_INTERVAL_SECONDS):
            self.producer.stdin.write(f"{self.sent}\n")
            self.sent += 1

    def stop(self):
        self.stopping.set()
        self.thread.join()
        self.producer.stdin.close()
        assert self.producer.wait(DEADLINE_SECONDS) == 0, "the producer failed"

    def verify(self):
        read = run("thalweg", "consume", "orders", "--command-config=shop.properties").stdout.splitlines()
        assert sorted(read) == sorted(["first order", *map(str, range(self.sent))]), f"read {len(read)} of {self.sent}"
        print(f"  read all {self.sent} records exactly once")


def install():
    guide("Install the chart")
    check_members(3, 3)


def connect_clients():
    guide("Connect clients")
    guide("Allow access from outside Kubernetes")
    for port in [9093, 9094]:
        try:
            connect(0, port).recv(1)
            raise AssertionError(f"port {port} accepted a client without a certificate")
        except ssl.SSLError as error:
            assert "CERTIFICATE_REQUIRED" in str(error), error
    denied = run("thalweg", "topic", "create", "other", "--command-config=shop.properties", check=False)
    assert "AUTHORIZATION_FAILED" in denied.stderr, denied


def declare_resources():
    before = pod_ids()
    guide("Declare topics, users, ACLs and quotas")
    assert pod_ids() == before, "a declaration restarted a node"


def change_configuration():
    before = pod_ids()
    guide("Change the configuration or the version")
    assert not set(before.values()) & set(pod_ids().values()), "a pod kept its old configuration"
    assert re.search(r"log\.retention\.hours\W+24\b", admin("config", "get", "--broker=0", "--all").stdout)
    password = base64.b64decode(get("secret/thalweg-admin")["data"]["password"]).decode()
    host, address = f"thalweg-services.{DOMAIN}", get("service/thalweg-services")["spec"]["clusterIP"]
    for port, path in [(8080, "/"), (8081, "/subjects"), (8082, "/topics"), (8088, "/info")]:
        curl = ["curl", "--fail", "--cacert", "ca.crt", "--resolve", f"{host}:{port}:{address}"]
        curl += ["--user", f"admin:{password}", f"https://{host}:{port}{path}"]
        wait_until(f"port {port} responds", lambda: run(*curl, check=False).returncode == 0)
    login = f"host={host} hostaddr={address} user=admin password={password} sslmode=verify-full sslrootcert=ca.crt"
    assert run("psql", login, "--tuples-only", "--command=SELECT 6 * 7").stdout.strip() == "42"
    upgrade("services.console=false,services.schemaRegistry=false,services.restProxy=false,services.sql=false")


def block_restart_on_a_lagging_replica():
    def filter_replication(action, source, verdict):
        run("iptables", action, "FORWARD", "-p", "tcp", "-s", source, "--dport", "9094", "-j", verdict)

    # The next pod of node 2 can reach the controllers, but cannot replicate. Its address is not known yet.
    before = pods()
    rules = [("0.0.0.0/0", "REJECT")] + [(pod["status"]["podIP"], "ACCEPT") for pod in before.values()]
    for rule in rules:
        filter_replication("-I", *rule)
    run("kubectl", "rollout", "restart", "statefulset/thalweg")
    wait_until("node 2 has a new pod", lambda: pod_ids().get(2) not in [None, before[2]["metadata"]["uid"]])
    wait_until("node 2 lags", lambda: probe(2, "/readyz/in-sync").startswith("out-of-sync replicas"))
    address = pods()[2]["status"]["podIP"]
    filter_replication("-I", address, "REJECT")
    for rule in rules:
        filter_replication("-D", *rule)
    wait_until("node 2 serves clients", lambda: probe(2, "/readyz") == "ready")
    check_upgrade_fails("podAnnotations.attempt=blocked", "restarting a node is not safe")
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "thalweg-0"}})
    url = "--raw=/api/v1/namespaces/default/pods/thalweg-0/eviction"
    assert "disruption budget" in run("kubectl", "create", url, "--filename=-", stdin=eviction, check=False).stderr
    assert all(pod_ids()[node] == before[node]["metadata"]["uid"] for node in [0, 1]), "a second node restarted"
    filter_replication("-D", address, "REJECT")
    wait_for_restart(before)


def wait_for_restart(before):
    old_ids = {pod["metadata"]["uid"] for pod in before.values()}
    wait_until("every node has a new pod", lambda: not old_ids & set(pod_ids().values()))
    wait_for_pods(3)
    check_members(3, 3)


def restart_while_node_0_is_down():
    """Kubernetes' own rolling update would stop node 2, because it waits only for higher ordinals."""
    before = pods()
    healthy = {node: before[node]["metadata"]["uid"] for node in [1, 2]}

    # The next pod of node 0 cannot be scheduled.
    run("kubectl", "cordon", NODE)
    run("kubectl", "delete", "pod/thalweg-0")
    wait_until("node 0 has a pending pod", lambda: 0 in pod_ids())
    pending = pod_ids()[0]

    guide("Restart the nodes")
    wait_until("the pending pod is replaced", lambda: pod_ids().get(0) not in [None, pending])
    log = ["kubectl", "logs", "deployment/thalweg-restarts", "--tail=2"]
    expected = "replacing pod thalweg-0\nwaiting: pod thalweg-0 is not ready"
    wait_until("the restart waits for node 0", lambda: expected in run(*log).stdout)
    assert healthy.items() <= pod_ids().items(), "a healthy node restarted"
    assert not any("deletionTimestamp" in pods()[node]["metadata"] for node in healthy), "a healthy node is stopping"

    run("kubectl", "uncordon", NODE)
    wait_for_restart(before)


def repair_a_stopped_cluster():
    """No pod becomes ready before a second one has the repaired configuration."""
    values = ["--reset-then-reuse-values", "--set", "upgrade.precondition=none"]
    broken = ["--no-hooks", "--set", "config.log\\.segment\\.bytes=invalid"]
    run("helm", "upgrade", "thalweg", CHART, *values, *broken)
    run("kubectl", "delete", "pods", "--selector=app.kubernetes.io/component=node")
    wait_until("all pods are broken", lambda: [is_ready(pod) for pod in pods().values()] == [False] * 3)

    upgrade("config.log\\.segment\\.bytes=1073741824")
    assert all(map(is_ready, pods().values())), "the upgrade ended before the pods were ready"
    check_members(3, 3)


def scale_out():
    before = pod_ids()
    guide("Add brokers")
    assert before.items() <= pod_ids().items(), "adding brokers restarted a node"
    check_members(5, 3)
    assert '"topic":"orders"' in admin("cluster", "log-dirs", "4", "--output=json").stdout
    upgrade("controllers=5")
    check_members(5, 5)
    # Two removed voters keep running until they restart as brokers.
    upgrade("controllers=3")
    check_members(5, 3)


def scale_in():
    guide("Remove brokers")
    check_members(3, 3)
    check_upgrade_fails("replicas=2,controllers=1", "cannot remove broker 2")
    check_members(3, 3)


def reuse_a_volume_and_roll_back():
    history = json.loads(run("helm", "history", "thalweg", "--output=json").stdout)
    [revision] = [entry["revision"] for entry in history if entry["status"] == "deployed"]
    upgrade("replicas=4")
    # The controller would reject this topic if broker 3 were still cordoned.
    create = ["topic", "create", "wide", "--replication-factor=4"]
    wait_until("broker 3 takes replicas", lambda: admin(*create, check=False).returncode == 0)
    admin("topic", "delete", "wide")
    admin("cluster", "move", "orders", "--partition=0", "--to=3,0,1", "--execute")
    wait_until("the move has completed", lambda: not admin("cluster", "moves", "--output=json").stdout)
    run("helm", "rollback", "thalweg", revision, "--wait", "--timeout=15m")
    check_members(3, 3)


def replace_a_volume():
    before = get("persistentvolumeclaim/data-thalweg-0")["spec"]["volumeName"]
    guide("Replace a volume")
    wait_for_pods(3)
    assert get("persistentvolumeclaim/data-thalweg-0")["spec"]["volumeName"] != before
    check_members(3, 3)


def start_node_0_alone_and_empty():
    run("kubectl", "scale", "statefulset/thalweg", "--replicas=0")
    wait_for_pods(0)
    run("kubectl", "delete", "persistentvolumeclaim/data-thalweg-0")
    run("kubectl", "scale", "statefulset/thalweg", "--replicas=1")
    wait_until("node 0 runs", lambda: probe(0, "/healthz"))
    log = run("kubectl", "logs", "thalweg-0", "--container=prepare").stdout
    assert "--no-initial-controllers" in log, log
    wait_until("node 0 waits", lambda: "thalweg-1.thalweg-nodes" in run("kubectl", "logs", "thalweg-0").stdout)
    assert probe(0, "/readyz") != "ready"
    run("kubectl", "scale", "statefulset/thalweg", "--replicas=3")
    wait_for_pods(3)
    check_members(3, 3)


def store_own_certificate(serial):
    request = [*NEW_CERTIFICATE, "-set_serial", serial]
    names = f"subjectAltName=DNS:thalweg.{DOMAIN},DNS:*.thalweg-nodes.{DOMAIN},IP:{NODE_ADDRESS}"
    extensions = ["-addext", names, "-addext", "basicConstraints=CA:FALSE"]
    issuer = ["-CA", "ca.crt", "-CAkey", "own-ca.key"]
    combined = run(*request, *issuer, "-subj", "/O=Example/CN=kafka", *extensions, "-keyout", "-").stdout
    data = {"tls-combined.pem": combined, "ca.crt": Path("ca.crt").read_text(), "password": "my own, password"}
    apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "own"}, "stringData": data})


def reinstall_with_own_secrets():
    run("helm", "uninstall", "thalweg", "--wait")
    wait_for_pods(0)
    # The nodes must restore the cluster ID from their volumes.
    run("kubectl", "delete", "configmap/thalweg-cluster-id")

    # Python's default context rejects a CA without this extension (RFC 5280, section 4.2.1.3).
    key_usage = ["-addext", "keyUsage=critical,keyCertSign"]
    run(*NEW_CERTIFICATE, *key_usage, "-subj", "/CN=own", "-out", "ca.crt", "-keyout", "own-ca.key")
    store_own_certificate(1)

    values = {
        "image": {"repository": IMAGE},
        "tls": {"existingSecret": "own", "subject": "CN=kafka,O=Example"},
        "auth": {"existingSecret": "own"},
        "external": {"type": "NodePort", "host": NODE_ADDRESS},
    }
    run("helm", "install", "thalweg", CHART, "--values=-", "--wait", "--timeout=15m", stdin=json.dumps(values))
    check_members(3, 3)
    client = Path("shop.properties")
    client.write_text(re.sub(r"broker-\d\.kafka\.test", NODE_ADDRESS, client.read_text()))
    before = pod_ids()
    store_own_certificate(2)
    wait_until("the new certificate is used", lambda: connect(0, 9092).getpeercert()["serialNumber"] == "02")
    assert pod_ids() == before


def define_monitoring_kind(kind):
    """Defines a kind that accepts any object, because the Prometheus Operator's own definition is not available."""
    plural = f"{kind.lower()}s"
    name = f"{plural}.monitoring.coreos.com"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": plural, "kind": kind},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    header = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}

    apply({**header, "metadata": {"name": name}, "spec": spec})
    run("kubectl", "wait", "--for=condition=Established", f"customresourcedefinition/{name}")


def validate_all_options():
    define_monitoring_kind("ServiceMonitor")
    define_monitoring_kind("PrometheusRule")
    # The API server admits the pod of `helm test` only if these exist.
    run("kubectl", "create", "serviceaccount", "kafka")
    run("kubectl", "create", "priorityclass", "high", "--value=1000")

    for dedicated in ["false", "true"]:
        values = ["--values", ROOT / "tests/kubernetes/all-options.yaml"]
        values += ["--set", f"dedicatedControllers.enabled={dedicated}"]
        manifests = run("helm", "template", "other", CHART, *values).stdout
        run("kubectl", "apply", "--dry-run=server", "--validate=strict", "--filename=-", stdin=manifests)


def uninstall_and_install_one_node():
    before = get("configmap/thalweg-cluster-id")["data"]
    guide("Uninstall")
    values = f"image.repository={IMAGE},replicas=1,controllers=1,rack.nodeLabel=missing"
    run("helm", "install", "thalweg", CHART, "--set", values, "--wait", "--timeout=15m")
    run("helm", "test", "thalweg")
    assert get("configmap/thalweg-cluster-id")["data"] != before


def sync(**changes):
    """Syncs a cluster of three nodes with the settings of a platform team, which `changes` override."""
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    values = {
        "image": {"repository": IMAGE},
        "commonLabels": {"team": "data"},
        "serviceAccount": {"name": "kafka"},
        "networkPolicy": {"enabled": True},
        "sidecars": [{"name": "agent", "image": "pause:1", "securityContext": restricted}],
        "apply": {"declaration": {"version": 1, "topics": [{"name": "orders"}]}},
    }
    gitops.sync("thalweg", CHART, values | changes)


def check_sync_fails(reason, **changes):
    before = pod_ids(), get("configmap/thalweg")["data"]

    try:
        sync(**changes)
        raise AssertionError(f"the sync to {changes} succeeded")
    except gitops.HookFailed as failure:
        assert reason in str(failure), failure

    assert (pod_ids(), get("configmap/thalweg")["data"]) == before, "a failed sync changed the cluster"


def sync_one_node_twice():
    sync(replicas=1, controllers=1)
    assert "orders" in admin("topic", "list").stdout, "the declaration was not applied"
    admin("produce", "orders", "--transaction", stdin="first order")
    before = identity(), get("secret/thalweg-tls")["data"], pod_ids()

    sync(replicas=1, controllers=1)
    assert (identity(), get("secret/thalweg-tls")["data"], pod_ids()) == before, "a sync without changes had an effect"


def grow_to_three_nodes():
    topics = ["orders", "__transaction_state"]
    assert [min_isr(topic) for topic in topics] == [1, 1]
    before = identity()

    sync()
    check_members(3, 3)
    assert identity() == before
    assert [min_isr(topic) for topic in topics] == [2, 2]

    # A topic that still has one replica stays writable.
    admin("produce", "orders", "--transaction", stdin="second order")
    assert admin("consume", "orders").stdout.splitlines() == ["first order", "second order"]

    guide("Add replicas after growing to three brokers")


def reject_unsafe_values():
    check_sync_fails("cannot change dedicatedControllers.enabled", dedicatedControllers={"enabled": True})
    check_sync_fails("cannot change tls.subject", tls={"subject": "CN=other"})
    check_sync_fails("it skips the drain", controllers=1, upgrade={"precondition": "none"})

    run("kubectl", "delete", "secret/thalweg-ca")
    check_sync_fails("Secret thalweg-ca does not exist")


def install_dedicated_controllers():
    guide("Run dedicated controllers")
    check_members(3, 3, first_controller=1000)

    admin("topic", "create", "orders")
    admin("produce", "orders", stdin="first order")
    assert min_isr("orders") == 2


def remove_dedicated_controllers():
    upgrade("controllers=1")
    check_members(3, 1, first_controller=1000)
    assert sorted(pods()) == [0, 1, 2, 1000]


def reinstall_dedicated_controllers():
    before = identity()
    run("helm", "uninstall", "thalweg", "--wait")
    wait_for_pods(0)

    # The cluster ID's record decides where the controllers are, even without a release.
    command = ["helm", "upgrade", "--install", "thalweg", CHART, "--wait", "--timeout=15m"]
    command += ["--set", f"image.repository={IMAGE},controllers=1"]
    assert run(*command, check=False).returncode != 0, "the brokers became controllers"
    assert "cannot change dedicatedControllers.enabled" in run("kubectl", "logs", "job/thalweg-preflight").stdout

    run(*command, "--set", "dedicatedControllers.enabled=true")
    assert identity() == before
    assert admin("consume", "orders").stdout == "first order\n"


def step(action):
    started = time.monotonic()
    action()
    print(f"ok  {action.__name__} ({time.monotonic() - started:.0f} s)")


def test_helm():
    for action in [validate_all_options, install, connect_clients, declare_resources]:
        step(action)
    generated, load = identity(), Load()
    step(change_configuration)
    step(block_restart_on_a_lagging_replica)
    step(restart_while_node_0_is_down)
    for action in [scale_out, scale_in, reuse_a_volume_and_roll_back, replace_a_volume]:
        step(action)
    load.stop()
    load.verify()
    restarts = {node: pod["status"]["containerStatuses"][0]["restartCount"] for node, pod in pods().items()}
    assert not any(restarts.values()), f"nodes crashed: {restarts}"
    step(repair_a_stopped_cluster)
    step(start_node_0_alone_and_empty)
    assert identity() == generated, "an upgrade changed the cluster ID, the password or the CA"
    step(reinstall_with_own_secrets)
    load.verify()
    step(uninstall_and_install_one_node)


def test_gitops():
    for action in [sync_one_node_twice, grow_to_three_nodes, reject_unsafe_values]:
        step(action)


def test_dedicated_controllers():
    for action in [install_dedicated_controllers, remove_dedicated_controllers, reinstall_dedicated_controllers]:
        step(action)


PARTS = {"gitops": test_gitops, "dedicated": test_dedicated_controllers, "helm": test_helm}


def test(parts):
    # The pods must meet the strictest Pod Security Standard.
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")

    for part in parts or PARTS:
        PARTS[part]()
        delete_release()

    if not parts:
        assert not SECTIONS, f"sections of the guide with commands that were not run: {list(SECTIONS)}"


def main(thalweg, dir, parts):
    shutil.rmtree(dir, ignore_errors=True)
    cluster = Cluster(dir)
    try:
        (dir / "client").mkdir()
        os.chdir(dir / "client")
        os.environ["PATH"] = f"{thalweg.parent}:{os.environ['PATH']}"
        executables = {f"usr/bin/{name}": thalweg.with_name(name) for name in ["thalweg", "thalweg-sql"]}
        config = {"Entrypoint": ["/usr/bin/thalweg"], "User": "10001:10001", "Env": ["TMPDIR=/var/lib/thalweg"]}
        cluster.load_image(f"{IMAGE}:0.1.0", executables, config)
        run("helm", "package", ROOT / "packaging/helm/thalweg")
        test(parts)
    except BaseException:
        print(run("kubectl", "get", "pods,persistentvolumeclaims", check=False).stdout, f"logs are in {dir}/logs")
        raise
    finally:
        cluster.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute(), Path(sys.argv[2]).absolute(), sys.argv[3:])
