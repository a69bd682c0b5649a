{{/* The name of the StatefulSet and the bootstrap Service, and the prefix of all other names. */}}
{{- define "thalweg.name" -}}
{{- $name := contains "thalweg" .Release.Name | ternary .Release.Name (printf "%s-thalweg" .Release.Name) -}}
{{- if gt (len $name) 48 }}{{ fail (printf "the name %s is longer than 48 characters: use a shorter release name" $name) }}{{ end -}}
{{- $name -}}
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

{{- define "thalweg.releaseLabels" -}}
app.kubernetes.io/name: thalweg
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "thalweg.labels" -}}
{{ include "thalweg.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Selects the nodes' pods, but not the hooks' pods. */}}
{{- define "thalweg.selector" -}}
{{ include "thalweg.releaseLabels" . }}
app.kubernetes.io/component: node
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
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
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

{{- define "thalweg.volumes" -}}
- name: config
  configMap: {name: {{ include "thalweg.name" . }}}
- name: tls
  secret:
    secretName: {{ include "thalweg.tlsSecret" . }}
    defaultMode: 288 # 0440
    items:
      - {key: tls-combined.pem, path: tls-combined.pem}
      - {key: ca.crt, path: ca.crt}
- name: admin
  secret:
    secretName: {{ include "thalweg.adminSecret" . }}
    defaultMode: 288 # 0440
    items:
      - {key: password, path: password}
{{- end }}

{{- define "thalweg.volumeMounts" -}}
- {name: config, mountPath: /etc/thalweg/config}
- {name: tls, mountPath: /etc/thalweg/tls}
- {name: admin, mountPath: /etc/thalweg/admin}
{{- end }}

{{/* The spec of a pod that runs one command. Takes a list of the root context and the command's arguments. */}}
{{- define "thalweg.commandPod" -}}
{{- $root := first . -}}
{{ include "thalweg.pod" $root }}
restartPolicy: Never
containers:
  - name: thalweg
    {{- include "thalweg.container" $root | nindent 4 }}
    args: {{ toJson (last .) }}
    resources:
      requests: {cpu: 50m, memory: 64Mi}
      limits: {memory: 512Mi}
    volumeMounts:
      {{- include "thalweg.volumeMounts" $root | nindent 6 }}
volumes:
  {{- include "thalweg.volumes" $root | nindent 2 }}
{{- end }}
