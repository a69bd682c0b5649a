"""A one-machine Kubernetes cluster for tests: the real control plane, kubelet, containerd, kube-proxy and CoreDNS.

It must run as root in its own network, mount, PID and UTS namespaces, so that it changes nothing on the machine and
all its processes end with the test. The tools must be on the PATH.
"""

import hashlib
import io
import json
import os
import re
import secrets
import shutil
import subprocess
import tarfile
import threading
import time

NODE = "machine"
NODE_ADDRESS = "10.200.0.1"
ZONE = "zone-a"
VOLUMES = 20
DEADLINE_SECONDS = 600
POLL_SECONDS = 1
NEW_CERTIFICATE = ["openssl", "req", "-nodes", "-newkey", "rsa:2048", "-x509", "-days", "2"]
# The kubelet sets these machine-wide parameters unless they have these values, so it is shown files that have them.
KERNEL_PARAMETERS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}
CONTAINERD_CONFIG = """version = 2
root = "{dir}/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "{dir}/containerd-opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{dir}/cni" }}
"""
COREDNS_CONFIG = """.:53 {{
  bind {address}
  kubernetes cluster.local {{
    kubeconfig {dir}/kubeconfig test
  }}
}}
"""


def run(*command, stdin=None, check=True):
    """Runs a command and returns its result. With `check`, a failure raises an error that includes the output."""
    words = [str(word) for word in command]
    result = subprocess.run(words, input=stdin or "", capture_output=True, text=True, timeout=2 * DEADLINE_SECONDS)
    if check and result.returncode != 0:
        raise AssertionError(f"`{' '.join(words)}` failed:\n{result.stdout}{result.stderr}")
    return result


def wait_until(what, condition):
    """Polls `condition` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        threading.Event().wait(POLL_SECONDS)
    return value


def apply(*objects):
    run("kubectl", "apply", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def get(*what):
    return json.loads(run("kubectl", "get", *what, "--output=json").stdout)


class Cluster:
    """Starts the cluster with its files in `dir`, and points KUBECONFIG at it."""

    def __init__(self, dir):
        assert os.getpid() == 1, "the cluster needs its own namespaces: run `cargo xtask kubernetes`"
        self.dir, self.processes = dir, {}
        (dir / "logs").mkdir(parents=True)
        self.isolate()
        self.write_credentials()
        self.start_control_plane()
        self.start_node()
        self.create_volumes()

    def write(self, name, content):
        path = self.dir / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def start(self, program, *args):
        with open(self.dir / "logs" / f"{program}.log", "w") as log:
            self.processes[program] = subprocess.Popen([program, *args], stdout=log, stderr=log)

    def isolate(self):
        for path in ["/run", "/var/lib", "/var/log"]:
            run("mount", "-t", "tmpfs", "none", path)
        for name, value in KERNEL_PARAMETERS.items():
            run("mount", "--bind", self.write(f"sysctl/{name.replace('/', '.')}", f"{value}\n"), f"/proc/sys/{name}")
        run("mount", "--make-rshared", "/")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "eth0", "up", "type", "bridge")
        run("ip", "address", "add", f"{NODE_ADDRESS}/24", "dev", "eth0")
        run("ip", "route", "add", "default", "dev", "eth0")
        # Clients outside the pods resolve the external names of the test through this file.
        names = " ".join(f"broker-{index}.kafka.test" for index in range(VOLUMES))
        run("mount", "--bind", self.write("hosts", f"127.0.0.1 localhost\n{NODE_ADDRESS} {names}\n"), "/etc/hosts")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]

    def write_credentials(self):
        key, certificate, token = self.dir / "api.key", self.dir / "api.crt", secrets.token_hex()
        names = f"subjectAltName=IP:{NODE_ADDRESS},IP:10.96.0.1,DNS:kubernetes.default.svc"
        ca = ["-CA", self.dir / "ca.crt", "-CAkey", self.dir / "ca.key"]
        run(*NEW_CERTIFICATE, "-subj", "/CN=test-ca", "-out", ca[1], "-keyout", ca[3])
        extensions = ["-addext", names, "-addext", "basicConstraints=CA:FALSE"]
        run(*NEW_CERTIFICATE, *ca, "-subj", "/CN=api", *extensions, "-out", certificate, "-keyout", key)
        self.write("tokens.csv", f"{token},admin,admin,system:masters\n")
        server = {"server": f"https://{NODE_ADDRESS}:6443", "certificate-authority": str(ca[1])}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.write("kubeconfig", config).chmod(0o600)
        os.environ.update(KUBECONFIG=str(self.dir / "kubeconfig"), HOME=str(self.dir))

    def start_control_plane(self):
        dir = self.dir
        self.start("etcd", "--data-dir=/run/etcd", "--heartbeat-interval=1000", "--election-timeout=5000")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={NODE_ADDRESS}",
            "--service-cluster-ip-range=10.96.0.0/16",
            f"--tls-cert-file={dir}/api.crt",
            f"--tls-private-key-file={dir}/api.key",
            f"--token-auth-file={dir}/tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={dir}/api.key",
            f"--service-account-signing-key-file={dir}/api.key",
            "--kubelet-preferred-address-types=InternalIP",
        )
        wait_until("the API is ready", lambda: run("kubectl", "get", "--raw=/readyz", check=False).stdout == "ok")
        shared = [f"--kubeconfig={dir}/kubeconfig", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-controller-manager", *shared, f"--root-ca-file={dir}/ca.crt",
                   "--node-monitor-grace-period=10m", "--flex-volume-plugin-dir=/run/volume-plugins")
        self.start("kube-scheduler", *shared)

    def start_node(self):
        dir = self.dir
        addresses = {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        self.write("cni/pods.conflist", network)
        self.start("containerd", f"--config={self.write('containerd.toml', CONTAINERD_CONFIG.format(dir=dir))}")
        wait_until("containerd is ready", lambda: run("ctr", "version", check=False).returncode == 0)
        self.load_image("pause:1", {"pause": shutil.which("catatonit")}, {"Entrypoint": ["/pause", "-P"]})
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [NODE_ADDRESS],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "volumePluginDir": "/run/volume-plugins",
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            "failSwapOn": False,
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
            "localStorageCapacityIsolation": False,
            "oomScoreAdj": 0,
            "syncFrequency": "10s",
            "featureGates": {"KubeletInUserNamespace": True},
        }
        identity = [f"--kubeconfig={dir}/kubeconfig", f"--hostname-override={NODE}"]
        node = [f"--node-ip={NODE_ADDRESS}", f"--node-labels=topology.kubernetes.io/zone={ZONE}"]
        self.start("kubelet", f"--config={self.write('kubelet.json', kubelet)}", *identity, *node)
        conntrack = ["max-per-core=0", "tcp-timeout-established=0", "tcp-timeout-close-wait=0"]
        conntrack = [f"--conntrack-{setting}" for setting in conntrack]
        self.start("kube-proxy", *identity, *conntrack, "--oom-score-adj=0", "--masquerade-all")
        self.start("coredns", f"-conf={self.write('Corefile', COREDNS_CONFIG.format(dir=dir, address=NODE_ADDRESS))}")
        wait_until("the node is ready", lambda: " Ready " in run("kubectl", "get", "nodes").stdout)

    def create_volumes(self):
        default = {"storageclass.kubernetes.io/is-default-class": "true"}
        storage_class = {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": default},
            "provisioner": "kubernetes.io/no-provisioner",
        }
        on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [NODE]}]}
        volumes = []
        for index in range(VOLUMES):
            path = self.dir / "volumes" / str(index)
            path.mkdir(parents=True)
            spec = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "local",
                "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            }
            metadata = {"name": f"volume-{index}"}
            volumes.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec})
        apply(storage_class, *volumes)

    def load_image(self, name, executables, config):
        """Imports an image that has only `executables`, a map from image path to file, and their shared libraries."""
        # The loader needs its cache to find a library outside the default directories, such as that of a separate GCC.
        files = {**executables, "etc/ld.so.cache": "/etc/ld.so.cache"}
        for executable in executables.values():
            libraries = re.findall(r"(/\S+) \(0x", run("ldd", executable, check=False).stdout)
            files.update({library.lstrip("/"): library for library in libraries})

        layer, archive = self.dir / "layer.tar", self.dir / "image.tar"
        with tarfile.open(layer, "w", dereference=True) as tar:
            for path, source in files.items():
                tar.add(source, path)
        with open(layer, "rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        architecture = run("dpkg", "--print-architecture").stdout.strip()
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
        documents = {
            "config.json": {"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs},
            "manifest.json": [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}],
        }
        with tarfile.open(archive, "w") as tar:
            tar.add(layer, "layer.tar")
            for path, document in documents.items():
                content, entry = json.dumps(document).encode(), tarfile.TarInfo(path)
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
        run("ctr", "--namespace=k8s.io", "images", "import", archive)
        layer.unlink()
        archive.unlink()

    def stop(self):
        """Saves the pods' logs, and deletes the containers, because their cgroups would outlive the namespaces."""
        self.processes["kubelet"].kill()
        shutil.copytree("/var/log/pods", self.dir / "logs/pods")
        for task in run("ctr", "--namespace=k8s.io", "tasks", "list", "--quiet").stdout.split():
            run("ctr", "--namespace=k8s.io", "tasks", "delete", "--force", task, check=False)
