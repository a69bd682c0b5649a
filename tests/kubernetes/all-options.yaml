# Enables the chart's optional parts, for checks that only render it.
replicas: 4
image: {pullSecrets: [registry]}
config:
  log.retention.ms: 604800000
  auto.create.topics.enable: false
  listener.name.client.connections.max.reauth.ms: 3600000
env:
  - {name: THALWEG_LOG, value: debug}
extraVolumes:
  - {name: extra, emptyDir: {}}
extraVolumeMounts:
  - {name: extra, mountPath: /extra}
storage: {className: fast}
tls: {extraNames: [console.example, 192.0.2.1]}
auth: {superUsers: [operator]}
external:
  type: LoadBalancer
  host: broker-{id}.kafka.example
  sourceRanges: [192.0.2.0/24]
  annotations:
    external-dns.alpha.kubernetes.io/hostname: broker-{id}.kafka.example
services: {console: true, schemaRegistry: true, restProxy: true, sql: true}
serviceMonitor: {enabled: true, strimziLabels: true, labels: {release: prometheus}}
spread: {hosts: required, zones: required}
nodeSelector: {pool: kafka}
tolerations:
  - {key: pool, operator: Exists}
priorityClassName: high
podAnnotations: {team: data}
podLabels: {tier: storage}
commonLabels: {cost-center: "42"}
commonAnnotations: {owner: data}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: disk, operator: In, values: [ssd]}
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: database}}}
sidecars:
  - {name: agent, image: registry.example/agent}
initContainers:
  - {name: fetch, image: registry.example/fetch}
serviceAccount: {name: kafka, annotations: {identity: kafka}}
hooks: {podLabels: {mesh: disabled}, podAnnotations: {mesh: disabled}}
prometheusRule: {enabled: true, labels: {release: prometheus}, alertLabels: {team: data}}
networkPolicy:
  enabled: true
  clients: []
  metrics:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
  extraIngress:
    - ports: [{port: 9100}]
apply:
  declaration:
    version: 1
    users:
      - {name: shop, passwordEnv: PASSWORD}
  env:
    - {name: PASSWORD, valueFrom: {secretKeyRef: {name: shop, key: password}}}
