#!/bin/bash
# engine.sh COMMAND..: runs a command with a private Podman engine, which serves Docker's API at DOCKER_HOST.
# The caller provides new network, mount and PID namespaces, so nothing outlives the command or touches the host's
# network. The engine's files go in the current directory. COMPOSE is the path of Docker Compose.
set -euo pipefail
mount -t tmpfs none /run
ip link set lo up
export CONTAINERS_CONF=$PWD/containers.conf CONTAINERS_STORAGE_CONF=$PWD/storage.conf
# These settings need neither systemd, nor cgroup v2, nor the right to raise resource limits.
cat >"$CONTAINERS_CONF" <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu | sed s/unlimited/32768/):$(ulimit -Hu | sed s/unlimited/32768/)"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "$PWD/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
END
printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "/run/storage"\n' "$PWD/storage" >"$CONTAINERS_STORAGE_CONF"
mkdir -p bin networks
# Commands in the guide are written for Docker.
cat >bin/docker <<'END'
#!/bin/sh
if [ "$1" = compose ]; then shift; exec "$COMPOSE" "$@"; fi
exec podman "$@"
END
chmod +x bin/docker
export PATH=$PWD/bin:$PATH DOCKER_HOST=unix:///run/engine.sock
# Testcontainers would pull helper images from a registry.
export TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_CHECKS_DISABLE=true
# The engine shares this network namespace, even if this machine is itself a container.
export TESTCONTAINERS_CONNECTION_MODE=docker_host TESTCONTAINERS_HOST_OVERRIDE=localhost

podman system service --time 0 "$DOCKER_HOST" 2>engine.log &
timeout 120 sh -c 'until [ -S /run/engine.sock ]; do sleep 0.1; done'
# Podman schedules health checks with systemd timers, so run them here instead.
while sleep 1; do
  podman ps --quiet --filter health=starting | xargs --max-args=1 --no-run-if-empty podman healthcheck run || true
done >health.log 2>&1 &

status=0
"$@" || status=$?
if ((status != 0)); then
  for name in $(podman ps --all --format '{{.Names}}'); do
    echo "== log of $name"
    podman logs --tail 30 "$name" || true
  done
fi
podman rm --all --force --time 0 >/dev/null
exit $status
