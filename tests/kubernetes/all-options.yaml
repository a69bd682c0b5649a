# Enables the chart's optional parts, for checks that only render it.
replicas: 4
image: {pullSecrets: [registry]}
config:
  log.retention.ms: 604800000
  auto.create.topics.enable: false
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
serviceMonitor: {enabled: true, labels: {release: prometheus}}
spread: {hosts: required, zones: required}
nodeSelector: {pool: kafka}
tolerations:
  - {key: pool, operator: Exists}
priorityClassName: high
podAnnotations: {team: data}
