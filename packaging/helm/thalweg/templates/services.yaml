{{- $name := include "thalweg.name" . }}
{{- $brokers := include "thalweg.roleSelector" (list . "broker") }}
# The bootstrap address. A pod is not ready while one of its replicas lags, but it still serves clients. If this Service
# omitted such pods, clients could not connect to a cluster in which every broker lags. It is headless,
# so that a client gets all addresses and tries the next one if a broker is down.
apiVersion: v1
kind: Service
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" $name) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- $brokers | nindent 4 }}
  ports:
    - {name: client, port: 9092}
    - {name: internal, port: 9094}
---
# The nodes' DNS names. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  {{- $labels := include "thalweg.selector" . | fromYaml }}
  {{- include "thalweg.metadata" (dict "root" . "name" (printf "%s-nodes" $name) "labels" $labels) | nindent 2 }}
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
  {{- include "thalweg.metadata" (dict "root" $ "name" (printf "%s-services" $name)) | nindent 2 }}
spec:
  # A console login or a REST proxy consumer exists on only one node.
  sessionAffinity: ClientIP
  selector:
    {{- $brokers | nindent 4 }}
  ports:
    {{- range $service, $port := . }}
    - {name: {{ $service }}, port: {{ $port }}}
    {{- end }}
{{- end }}

{{- $external := .Values.external }}
{{- if ne $external.type "None" }}
{{- range until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $service := printf "%s-%d-external" $name . }}
  {{- $annotations := toJson $external.annotations | replace "{id}" (toString .) | fromJson }}
  {{- include "thalweg.metadata" (dict "root" $ "name" $service "annotations" $annotations) | nindent 2 }}
spec:
  type: {{ $external.type }}
  # A broker leads partitions before all its replicas are in sync.
  publishNotReadyAddresses: true
  selector:
    {{- $brokers | nindent 4 }}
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
