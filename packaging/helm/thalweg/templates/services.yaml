{{- $name := include "thalweg.name" . }}
# The bootstrap address. A pod is not ready while one of its replicas lags, but it still serves clients. If this Service
# omitted such pods, clients could not connect to a cluster in which every broker lags. It is headless,
# so that a client gets all addresses and tries the next one if a broker is down.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "thalweg.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092}
    - {name: internal, port: 9094}
---
# The nodes' DNS names. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "thalweg.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092}
    - {name: controller, port: 9093}
    - {name: internal, port: 9094}
    - {name: metrics, port: 9404}
{{- with include "thalweg.servicePorts" . | fromYaml }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-services
  labels:
    {{- include "thalweg.labels" $ | nindent 4 }}
spec:
  # A console login or a REST proxy consumer exists on only one node.
  sessionAffinity: ClientIP
  selector:
    {{- include "thalweg.selector" $ | nindent 4 }}
  ports:
    {{- range $service, $port := . }}
    - {name: {{ $service }}, port: {{ $port }}}
    {{- end }}
{{- end }}

{{- $external := .Values.external }}
{{- if and $external.sourceRanges (ne $external.type "LoadBalancer") }}
  {{- fail "external.sourceRanges requires external.type=LoadBalancer" }}
{{- end }}
{{- if eq $external.type "None" }}
  {{- if or $external.host $external.annotations }}{{ fail "external access is disabled: set external.type to NodePort or LoadBalancer" }}{{ end }}
{{- else }}
{{- if not $external.host }}{{ fail "external.host is required: set it to the address at which clients reach a broker" }}{{ end }}
{{- if and (eq $external.type "LoadBalancer") (gt (int .Values.replicas) 1) (not (contains "{id}" $external.host)) }}
  {{- fail "external.host must contain {id}, because each broker has its own load balancer" }}
{{- end }}
{{- range until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ . }}-external
  labels:
    {{- include "thalweg.labels" $ | nindent 4 }}
  annotations: {{ toJson $external.annotations | replace "{id}" (toString .) }}
spec:
  type: {{ $external.type }}
  # A broker leads partitions before all its replicas are in sync.
  publishNotReadyAddresses: true
  selector:
    {{- include "thalweg.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ . }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: external
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $external.firstNodePort . }}
      {{- end }}
{{- end }}
{{- end }}
