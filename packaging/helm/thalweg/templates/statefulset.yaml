{{- $values := .Values }}
{{- range $role, $pool := include "thalweg.pools" . | fromYaml }}
{{- $isBroker := eq $role "broker" }}
{{- $selector := include "thalweg.roleSelector" (list $ $role) | fromYaml }}

{{- /* Restarts the pods when their configuration changes. The first node stands for all, so that adding a broker
       restarts none. */}}
{{- $config := include "thalweg.nodeConfig" (list $ $pool.firstId) }}
{{- if $isBroker }}{{ $config = print $config $values.external.host }}{{ end }}
{{- $annotations := dict "checksum/config" (sha256sum $config) "kubectl.kubernetes.io/default-container" "thalweg" }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "thalweg.metadata" (dict "root" $ "name" $pool.name) | nindent 2 }}
spec:
  serviceName: {{ include "thalweg.name" $ }}-nodes
  replicas: {{ int $pool.count }}
  {{- with $pool.firstId }}
  ordinals: {start: {{ int . }}}
  {{- end }}
  # After an outage, no pod can become ready until a majority of the controllers runs.
  podManagementPolicy: Parallel
  # With that policy, a RollingUpdate waits only for the pods with higher ordinals, so it would stop a second pod while
  # one is down. The Deployment in restarts.yaml replaces the pods instead.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector $values.podLabels $values.commonLabels | toJson }}
      annotations: {{ merge $annotations $values.podAnnotations | toJson }}
    spec:
      {{- include "thalweg.pod" $ | nindent 6 }}
      serviceAccountName: {{ include "thalweg.serviceAccount" $ }}
      terminationGracePeriodSeconds: {{ int $values.terminationGracePeriodSeconds }}
      {{- include "thalweg.scheduling" (dict "root" $ "pool" $pool "selector" $selector) | nindent 6 }}
      initContainers:
        {{- /* These run first, because `prepare` reads the configuration, which may refer to their files. */}}
        {{- range $values.initContainers }}
        - {{ toJson . }}
        {{- end }}
        - name: prepare
          {{- include "thalweg.container" $ | nindent 10 }}
          args:
            - kubernetes
            - prepare
            - --config=/etc/thalweg/config/node-$(NODE_ID).properties
            {{- include "thalweg.releaseArgs" $ | nindent 12 }}
            {{- $labels := merge (include "thalweg.releaseLabels" $ | fromYaml) $values.commonLabels }}
            {{- include "thalweg.labelArgs" $labels | trim | nindent 12 }}
            {{- if and $isBroker $values.rack.enabled }}
            - --rack-file=/run/thalweg/rack
            - --rack-label={{ $values.rack.nodeLabel }}
            - --kubernetes-node=$(KUBERNETES_NODE)
            {{- end }}
          {{- include "thalweg.nodeContainer" (list $ $pool) | nindent 10 }}
            {{- include "thalweg.volumeMounts" (list $ (list "token")) | trim | nindent 12 }}
      containers:
        - name: thalweg
          {{- include "thalweg.container" $ | nindent 10 }}
          args: [server, "--config=/etc/thalweg/config/node-$(NODE_ID).properties"]
          ports:
            - {name: controller, containerPort: 9093}
            - {name: metrics, containerPort: 9404}
            {{- if $isBroker }}
            - {name: client, containerPort: 9092}
            - {name: internal, containerPort: 9094}
            {{- if ne $values.external.type "None" }}
            - {name: external, containerPort: 9095}
            {{- end }}
            {{- range $service, $port := include "thalweg.servicePorts" $ | fromYaml }}
            - {name: {{ $service }}, containerPort: {{ $port }}}
            {{- end }}
            {{- end }}
          # /healthz responds during log recovery, so a slow start needs no startup probe.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 10
            failureThreshold: 6
          # Rolling restarts and the disruption budget wait for this probe.
          readinessProbe:
            httpGet: {path: /readyz/in-sync, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          {{- include "thalweg.nodeContainer" (list $ $pool) | nindent 10 }}
        {{- range $values.sidecars }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        {{- include "thalweg.volumes" (list $ (list "config" "tls" "admin" "token")) | trim | nindent 8 }}
        - {name: run, emptyDir: {}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  # Kubernetes rejects any change of this template, so it has none of the configurable labels.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        # The claims get the selector's labels, by which Argo CD could take them for objects to delete.
        annotations:
          argocd.argoproj.io/sync-options: Prune=false,Delete=false
          argocd.argoproj.io/compare-options: IgnoreExtraneous
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $pool.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $pool.storage.size }}}
{{- end }}

{{- /* Where a StatefulSet's pods may run. Takes a dict with `root`, `pool` and the pods' `selector`. */}}
{{- define "thalweg.scheduling" -}}
{{- $values := .root.Values -}}
{{- $pods := dict "matchLabels" .selector -}}

{{- /* The term that separates the pods is added to the user's terms, which do not replace it. */ -}}
{{- $kind := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods -}}
{{- if eq $values.spread.hosts "preferred" -}}
  {{- $kind = "preferredDuringSchedulingIgnoredDuringExecution" -}}
  {{- $term = dict "weight" 100 "podAffinityTerm" $term -}}
{{- end -}}
{{- $affinity := deepCopy .pool.affinity -}}
{{- $antiAffinity := $affinity.podAntiAffinity | default dict -}}
{{- $_ := set $antiAffinity $kind (append (dig $kind list $antiAffinity) $term) -}}
{{- $_ := set $affinity "podAntiAffinity" $antiAffinity -}}

nodeSelector: {{ toJson .pool.nodeSelector }}
tolerations: {{ toJson .pool.tolerations }}
affinity: {{ toJson $affinity }}
topologySpreadConstraints:
  - topologyKey: {{ quote $values.rack.nodeLabel }}
    maxSkew: 1
    whenUnsatisfiable: {{ eq $values.spread.zones "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
    labelSelector: {{ toJson $pods }}
{{- end }}

{{- /* What both containers need to read the node's configuration. It ends with the list of volume mounts. Takes a list
       of the root context and the pool. */}}
{{- define "thalweg.nodeContainer" -}}
{{- $root := first . -}}
resources: {{ toJson (last .).resources }}
env:
  - name: NODE_ID
    valueFrom:
      fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
  - name: KUBERNETES_NODE
    valueFrom:
      fieldRef: {fieldPath: spec.nodeName}
  - {name: THALWEG_COMMAND_CONFIG, value: /etc/thalweg/config/admin.properties}
  {{- range $root.Values.env }}
  - {{ toJson . }}
  {{- end }}
volumeMounts:
  {{- include "thalweg.volumeMounts" (list $root (list "config" "tls" "admin")) | trim | nindent 2 }}
  - {name: data, mountPath: /var/lib/thalweg}
  - {name: run, mountPath: /run/thalweg}
  {{- range $root.Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
