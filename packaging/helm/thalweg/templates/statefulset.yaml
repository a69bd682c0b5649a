{{- $name := include "thalweg.name" . }}
{{- $selector := include "thalweg.selector" . | fromYaml | toJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ int .Values.replicas }}
  # After an outage, no pod can become ready until a majority of the controllers runs. Updates still replace one pod at
  # a time, and wait until it is ready.
  podManagementPolicy: Parallel
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ $selector }}
      annotations:
        # Restarts the pods when their configuration changes. Node 0 stands for all nodes, so that adding a broker
        # restarts none.
        checksum/config: {{ print (include "thalweg.nodeConfig" (list . 0)) .Values.external.host | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: thalweg
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "thalweg.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      affinity:
        podAntiAffinity:
          {{- $term := printf "{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: %s}}" $selector }}
          {{- if eq .Values.spread.hosts "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, podAffinityTerm: {{ $term }}}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: {{ quote .Values.rack.nodeLabel }}
          maxSkew: 1
          whenUnsatisfiable: {{ eq .Values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{ $selector }}
      initContainers:
        - name: prepare
          {{- include "thalweg.container" . | nindent 10 }}
          args:
            - kubernetes
            - prepare
            - --config=/etc/thalweg/config/node-$(NODE_ID).properties
            - --config-map={{ $name }}-cluster-id
            - --label=app.kubernetes.io/name=thalweg
            - --label=app.kubernetes.io/instance={{ .Release.Name }}
            {{- if .Values.rack.enabled }}
            - --rack-file=/run/thalweg/rack
            - --rack-label={{ .Values.rack.nodeLabel }}
            - --kubernetes-node=$(KUBERNETES_NODE)
            {{- end }}
          {{- include "thalweg.nodeContainer" . | nindent 10 }}
            - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
      containers:
        - name: thalweg
          {{- include "thalweg.container" . | nindent 10 }}
          args: [server, "--config=/etc/thalweg/config/node-$(NODE_ID).properties"]
          ports:
            - {name: client, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: internal, containerPort: 9094}
            {{- if ne .Values.external.type "None" }}
            - {name: external, containerPort: 9095}
            {{- end }}
            - {name: metrics, containerPort: 9404}
            {{- range $service, $port := include "thalweg.servicePorts" . | fromYaml }}
            - {name: {{ $service }}, containerPort: {{ $port }}}
            {{- end }}
          # /healthz responds during log recovery, so a slow start needs no startup probe.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          # Rolling updates and the disruption budget wait for this probe.
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          {{- include "thalweg.nodeContainer" . | nindent 10 }}
      volumes:
        {{- include "thalweg.volumes" . | nindent 8 }}
        - name: run
          emptyDir: {}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
              - downwardAPI:
                  items:
                    - {path: namespace, fieldRef: {fieldPath: metadata.namespace}}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}

{{- /* What both containers need to read the node's configuration. It ends with the list of volume mounts. */}}
{{- define "thalweg.nodeContainer" -}}
resources: {{ toJson .Values.resources }}
env:
  - name: NODE_ID
    valueFrom:
      fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
  - name: KUBERNETES_NODE
    valueFrom:
      fieldRef: {fieldPath: spec.nodeName}
  - {name: THALWEG_COMMAND_CONFIG, value: /etc/thalweg/config/admin.properties}
  {{- with .Values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
volumeMounts:
  {{- include "thalweg.volumeMounts" . | nindent 2 }}
  - {name: data, mountPath: /var/lib/thalweg}
  - {name: run, mountPath: /run/thalweg}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
