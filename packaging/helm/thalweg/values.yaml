# The guide's Kubernetes page explains these values. Unknown keys are rejected.

image:
  # The minimal image, which you push to your own registry.
  repository: thalweg
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of brokers. A node's ID is its pod's ordinal.
replicas: 3
# The number of controllers: 1, 3 or 5. Unless they are dedicated, the first brokers are also the controllers.
controllers: 3

dedicatedControllers:
  # Runs the controllers in a second StatefulSet, with IDs from 1000. You cannot change this for an existing cluster.
  enabled: false
  # Each of these replaces the top-level value of the same name for the controllers, unless it is empty.
  storage: {}
  resources: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Node configs with Kafka's names, such as `log.retention.hours: 24`. A change restarts the nodes one at a time.
# A value can refer to a variable from `env` as ${env:NAME}, or to a file in an extra volume as ${dir:DIRECTORY:FILE}.
# So can the settings of a mirror, which any user with Alter on the cluster may create.
config: {}
env: []
extraVolumes: []
extraVolumeMounts: []
# More containers for every node's pod. The init containers run before the chart's own.
sidecars: []
initContainers: []

# Kubernetes does not let you change these after the installation.
storage:
  size: 20Gi
  # Empty means the default storage class.
  className: ""

# A node fits its buffers to the memory limit. The page cache also counts toward it.
resources:
  requests: {cpu: 250m, memory: 2Gi}
  limits: {memory: 2Gi}

tls:
  # A Secret with the keys tls-combined.pem (private key and certificate) and ca.crt. If it is empty, a hook
  # generates a CA and a certificate.
  existingSecret: ""
  # The subject of the certificate. The nodes authenticate to each other as this super user. You cannot change it
  # while the release is installed.
  subject: CN=thalweg-node
  # More DNS names or IP addresses for the generated certificate.
  extraNames: []

auth:
  # The first SCRAM user, which is a super user.
  admin: admin
  # A Secret with the key `password`. If it is empty, a hook generates a password.
  existingSecret: ""
  # More user names that bypass the ACLs.
  superUsers: []

rack:
  # Sets broker.rack from a label of the Kubernetes node. Reading it requires a ClusterRole.
  enabled: true
  nodeLabel: topology.kubernetes.io/zone

# Access from outside Kubernetes, with one Service for each broker.
external:
  # None, NodePort or LoadBalancer.
  type: None
  # The address that each broker advertises. {id} stands for the broker's ID, as in broker-{id}.kafka.example.
  host: ""
  # With NodePort, broker N uses this port plus N.
  firstNodePort: 31090
  # With LoadBalancer, the port of every load balancer, and the networks that may connect to it.
  port: 9095
  sourceRanges: []
  # Annotations for the Services. {id} stands for the broker's ID.
  annotations: {}

# Each enabled service runs on every node, with TLS and password login.
services:
  console: false
  schemaRegistry: false
  restProxy: false
  sql: false

# Topics, users, ACLs and quotas that a hook creates or updates after each installation and upgrade. It deletes nothing.
apply:
  # The content of a file for `thalweg apply`, starting with `version: 1`.
  declaration: {}
  # The hook's environment variables, for the users' `passwordEnv`. Take them from Secrets.
  env: []

serviceMonitor:
  # Requires the Prometheus Operator.
  enabled: false
  interval: 30s
  # Adds the labels that Strimzi's dashboards and alerts need to the metrics.
  strimziLabels: false
  labels: {}

prometheusRule:
  # Creates the alerts of packaging/monitoring/alerts.yml for this release. Requires serviceMonitor.enabled.
  enabled: false
  labels: {}
  # Labels for every alert, for example to route them.
  alertLabels: {}

# Restricts incoming connections to the nodes. The release's own pods can reach every port, and anyone can reach the
# external listener. `clients` and `metrics` are lists of NetworkPolicy peers, and an empty list admits nobody.
networkPolicy:
  enabled: false
  # Who may connect to port 9092 and the services. The default is every pod in the release's namespace.
  clients:
    - podSelector: {}
  # Who may read the metrics, which need no login. Add your Prometheus if it runs in another namespace.
  metrics:
    - podSelector: {}
  # More ingress rules, for example for a sidecar's port.
  extraIngress: []

# The nodes' service account. The chart binds its roles to this account, even if you create it yourself.
serviceAccount:
  create: true
  # Empty means the name of the brokers' StatefulSet.
  name: ""
  annotations: {}

# The pods of the hooks, of `helm test` and of the Deployment that restarts the nodes.
# Disable sidecar injection here, because a Job must exit.
hooks:
  podLabels: {}
  podAnnotations: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}

upgrade:
  # What the hook before an upgrade requires of the cluster:
  # - healthy: all nodes are up and all replicas are in sync.
  # - reachable: it responds. Use this to upgrade or scale in a degraded cluster.
  # - none: nothing, because the hook does not run. Use this to repair a cluster that is down. You cannot scale in.
  precondition: healthy
  # Bytes per second into and out of each broker while replicas move off the brokers that you remove.
  drainThrottle: 52428800

# `required` keeps a pod pending rather than placing it on the same machine, or in a fuller zone, as another one.
spread:
  hosts: preferred
  zones: preferred
nodeSelector: {}
tolerations: []
# The chart adds the term for `spread.hosts` to your podAntiAffinity. The hooks use only nodeAffinity.
affinity: {}
priorityClassName: ""

# Labels for all objects and pods, except volume claims. A change restarts the nodes.
commonLabels: {}
# Annotations for all objects that the chart renders.
commonAnnotations: {}
# Labels and annotations for the nodes' pods.
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
terminationGracePeriodSeconds: 180
# You cannot change this while the release is installed.
clusterDomain: cluster.local
