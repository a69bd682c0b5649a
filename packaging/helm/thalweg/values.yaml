# The guide's Kubernetes page explains these values. Unknown keys are rejected.

image:
  # The minimal image, which you push to your own registry.
  repository: thalweg
  # Empty means the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Every node is a broker, and its ID is its pod's ordinal.
replicas: 3
# How many of the first nodes are also controllers: 1, 3 or 5.
controllers: 3

# Node configs with Kafka's names, such as `log.retention.hours: 24`. A change restarts the nodes one at a time.
# A value can refer to a variable from `env` as ${env:NAME}, or to a file in an extra volume as ${dir:DIRECTORY:FILE}.
# So can the settings of a mirror, which any user with Alter on the cluster may create.
config: {}
env: []
extraVolumes: []
extraVolumeMounts: []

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
  # A Secret with the keys tls-combined.pem (private key and certificate) and ca.crt. Empty generates a CA and a
  # certificate.
  existingSecret: ""
  # The subject of the certificate. The nodes authenticate to each other as this super user.
  subject: CN=thalweg-node
  # More DNS names or IP addresses for the generated certificate.
  extraNames: []

auth:
  # The first SCRAM user, which is a super user.
  admin: admin
  # A Secret with the key `password`. Empty generates a password.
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

serviceMonitor:
  # Requires the Prometheus Operator.
  enabled: false
  interval: 30s
  labels: {}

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
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
terminationGracePeriodSeconds: 180
clusterDomain: cluster.local
