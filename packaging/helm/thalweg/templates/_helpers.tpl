{{/* The name of the brokers' StatefulSet and the bootstrap Service, and the prefix of all other names. */}}
{{- define "thalweg.name" -}}
{{- $name := contains "thalweg" .Release.Name | ternary .Release.Name (printf "%s-thalweg" .Release.Name) -}}
{{- $lengthMax := .Values.dedicatedControllers.enabled | ternary 41 48 -}}
{{- if gt (len $name) $lengthMax -}}
  {{- fail (printf "the name %s is longer than %d characters: use a shorter release name" $name $lengthMax) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The lowest ID of a controller. Dedicated controllers start above the highest possible ID of a broker. */}}
{{- define "thalweg.firstController" -}}
{{ .Values.dedicatedControllers.enabled | ternary 1000 0 }}
{{- end }}

{{/* The release's StatefulSets, as a YAML map from role to settings. A node's ID is its pod's ordinal. Without
     dedicated controllers, the first brokers are also controllers. */}}
{{- define "thalweg.pools" -}}
{{- $name := include "thalweg.name" . -}}
{{- $brokers := dict "name" $name "firstId" 0 "count" .Values.replicas -}}
{{- $pools := dict "broker" $brokers -}}
{{- $settings := list "storage" "resources" "nodeSelector" "tolerations" "affinity" -}}
{{- range $settings -}}
  {{- $_ := set $brokers . (get $.Values .) -}}
{{- end -}}

{{- if .Values.dedicatedControllers.enabled -}}
  {{- $controllers := dict
    "name" (printf "%s-controller" $name)
    "firstId" (include "thalweg.firstController" . | int)
    "count" .Values.controllers
  -}}
  {{- range $settings -}}
    {{- $_ := set $controllers . (get $.Values.dedicatedControllers . | default (get $brokers .)) -}}
  {{- end -}}
  {{- $_ := set $pools "controller" $controllers -}}
{{- end -}}
{{- toYaml $pools -}}
{{- end }}

{{/* The values that the preflight hook compares between the installed release and the requested one. */}}
{{- define "thalweg.settings" -}}
{{- $fixed := dict "tls.subject" .Values.tls.subject "clusterDomain" .Values.clusterDomain -}}
{{- dict "replicas" .Values.replicas "controllers" .Values.controllers "fixed" $fixed | toJson -}}
{{- end }}

{{/* The DNS suffix of the release's Services. */}}
{{- define "thalweg.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS suffix of the nodes' pods. */}}
{{- define "thalweg.nodeDomain" -}}
{{ include "thalweg.name" . }}-nodes.{{ include "thalweg.domain" . }}
{{- end }}

{{- define "thalweg.bootstrap" -}}
{{ include "thalweg.name" . }}.{{ include "thalweg.domain" . }}
{{- end }}

{{- define "thalweg.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "thalweg.name" .)) }}
{{- end }}

{{- define "thalweg.adminSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-admin" (include "thalweg.name" .)) }}
{{- end }}

{{- define "thalweg.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "thalweg.name" .) }}
{{- end }}

{{/* Selects all pods of the release, including the hooks'. */}}
{{- define "thalweg.releaseLabels" -}}
app.kubernetes.io/name: thalweg
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "thalweg.labels" -}}
{{ include "thalweg.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* An object's metadata. Takes a dict with `root` and `name`, and optionally more `labels` and `annotations`. */}}
{{- define "thalweg.metadata" -}}
{{- $labels := merge (dict) (.labels | default dict) (include "thalweg.labels" .root | fromYaml) -}}
{{- $annotations := merge (dict) (.annotations | default dict) .root.Values.commonAnnotations -}}
name: {{ .name }}
namespace: {{ quote .root.Release.Namespace }}
labels:
  {{- toYaml $labels | nindent 2 }}
{{- with $annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Selects the nodes' pods, but not the hooks' pods. */}}
{{- define "thalweg.selector" -}}
{{ include "thalweg.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* Selects the pods of one StatefulSet. Takes a list of the root context and the role. */}}
{{- define "thalweg.roleSelector" -}}
{{ include "thalweg.selector" (first .) }}
thalweg/role: {{ last . }}
{{- end }}

{{/* The ports of the enabled services, as a YAML map from name to number. */}}
{{- define "thalweg.servicePorts" -}}
{{- with .Values.services }}
{{ if .console }}console: 8080{{ end }}
{{ if .schemaRegistry }}registry: 8081{{ end }}
{{ if .restProxy }}rest-proxy: 8082{{ end }}
{{ if .sql }}sql: 8088{{ end }}
{{ if .sql }}postgres: 5432{{ end }}
{{- end }}
{{- end }}

{{/* The external HOST:PORT of a broker. Takes a list of the root context and the broker's ID. */}}
{{- define "thalweg.externalAddress" -}}
{{- $external := (first .).Values.external -}}
{{- $port := eq $external.type "NodePort" | ternary (add $external.firstNodePort (last .)) (int $external.port) -}}
{{ replace "{id}" (toString (last .)) $external.host }}:{{ $port }}
{{- end }}

{{/* The settings that all pods share. */}}
{{- define "thalweg.pod" -}}
automountServiceAccountToken: false
# Service links would add variables such as KAFKA_PORT, which look like configs.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The settings that all containers share. */}}
{{- define "thalweg.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The arguments that name the release in `thalweg kubernetes` commands, as a YAML list. */}}
{{- define "thalweg.releaseArgs" -}}
- --release={{ include "thalweg.name" . }}
- --first-controller={{ include "thalweg.firstController" . }}
{{- end }}

{{/* The arguments that label the objects that a command creates, as a YAML list. Takes a map of labels. */}}
{{- define "thalweg.labelArgs" -}}
{{- range $key, $value := . }}
- {{ printf "--label=%s=%s" $key $value | quote }}
{{- end }}
{{- end }}

{{/* The volumes that the containers share, as a YAML map from name to `source` and `mountPath`. */}}
{{- define "thalweg.volumeTable" -}}
config:
  mountPath: /etc/thalweg/config
  source:
    configMap: {name: {{ include "thalweg.name" . }}}
# The hook before an upgrade may run before the ConfigMap exists.
installed-config:
  mountPath: /etc/thalweg/config
  source:
    configMap: {name: {{ include "thalweg.name" . }}, optional: true}
tls:
  mountPath: /etc/thalweg/tls
  source:
    secret:
      secretName: {{ include "thalweg.tlsSecret" . }}
      defaultMode: 288 # 0440
      items:
        - {key: tls-combined.pem, path: tls-combined.pem}
        - {key: ca.crt, path: ca.crt}
admin:
  mountPath: /etc/thalweg/admin
  source:
    secret:
      secretName: {{ include "thalweg.adminSecret" . }}
      defaultMode: 288 # 0440
      items:
        - {key: password, path: password}
token:
  mountPath: /var/run/secrets/kubernetes.io/serviceaccount
  source:
    projected:
      sources:
        - serviceAccountToken: {path: token}
        - configMap: {name: kube-root-ca.crt}
        - downwardAPI:
            items:
              - {path: namespace, fieldRef: {fieldPath: metadata.namespace}}
{{- end }}

{{/* A pod's volumes. Takes a list of the root context and a list of names from thalweg.volumeTable. */}}
{{- define "thalweg.volumes" -}}
{{- $table := include "thalweg.volumeTable" (first .) | fromYaml -}}
{{- range last . }}
- {{ merge (dict "name" .) (get $table .).source | toJson }}
{{- end }}
{{- end }}

{{/* A container's volume mounts. Takes the same list as thalweg.volumes. */}}
{{- define "thalweg.volumeMounts" -}}
{{- $table := include "thalweg.volumeTable" (first .) | fromYaml -}}
{{- range last . }}
- {name: {{ . }}, mountPath: {{ (get $table .).mountPath }}}
{{- end }}
{{- end }}
