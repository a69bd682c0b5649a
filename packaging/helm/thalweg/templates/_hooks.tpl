{{/* A hook's metadata. Takes a dict with `root`, `name`, `events` and `weight`. Lower weights run first. */}}
{{- define "thalweg.hookMetadata" -}}
{{- $annotations := dict
  "helm.sh/hook" .events
  "helm.sh/hook-weight" (toString .weight)
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded"
  "helm.sh/hook-output-log-policy" "hook-failed"
-}}
{{- $name := printf "%s-%s" (include "thalweg.name" .root) .name -}}
{{- include "thalweg.metadata" (dict "root" .root "name" $name "annotations" $annotations) -}}
{{- end }}

{{/* A Job that runs one command. Takes a dict with the keys of thalweg.hookMetadata and thalweg.commandPod. */}}
{{- define "thalweg.hookJob" -}}
{{- $values := .root.Values -}}
{{- $labels := merge (dict "app.kubernetes.io/component" "hook") $values.hooks.podLabels -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "thalweg.hookMetadata" . | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ merge (include "thalweg.releaseLabels" .root | fromYaml) $labels $values.commonLabels | toJson }}
      annotations: {{ toJson $values.hooks.podAnnotations }}
    spec:
      {{- include "thalweg.commandPod" . | nindent 6 }}
{{- end }}

{{/* The spec of a pod that runs one command. Takes a dict with `root`, the command's `args`, the names of its
     `volumes` in thalweg.volumeTable, and optionally `env`, the suffix of its `account` and a `restartPolicy`. */}}
{{- define "thalweg.commandPod" -}}
{{- $values := .root.Values -}}
{{ include "thalweg.pod" .root }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
{{- with $values.affinity.nodeAffinity }}
affinity: {nodeAffinity: {{ toJson . }}}
{{- end }}
{{- if has "token" .volumes }}
serviceAccountName: {{ include "thalweg.name" .root }}-{{ .account | default "hooks" }}
{{- else }}
serviceAccountName: {{ include "thalweg.serviceAccount" .root }}
{{- end }}
restartPolicy: {{ .restartPolicy | default "Never" }}
containers:
  - name: thalweg
    {{- include "thalweg.container" .root | nindent 4 }}
    args:
      {{- toYaml .args | nindent 6 }}
    {{- with .env }}
    env: {{ toJson . }}
    {{- end }}
    resources: {{ toJson $values.hooks.resources }}
    volumeMounts:
      {{- include "thalweg.volumeMounts" (list .root .volumes) | trim | nindent 6 }}
volumes:
  {{- include "thalweg.volumes" (list .root .volumes) | trim | nindent 2 }}
{{- end }}

{{/* The DNS names and IP addresses of the generated certificate, as a YAML list. */}}
{{- define "thalweg.certificateHosts" -}}
{{- $name := include "thalweg.name" . -}}

{{- /* localhost is for `kubectl port-forward`. */ -}}
{{- $hosts := list (printf "*.%s" (include "thalweg.nodeDomain" .)) "localhost" "127.0.0.1" -}}
{{- range list $name (printf "%s-services" $name) -}}
  {{- $inNamespace := printf "%s.%s" . $.Release.Namespace -}}
  {{- $qualified := printf "%s.%s" . (include "thalweg.domain" $) -}}
  {{- $hosts = concat $hosts (list . $inNamespace (printf "%s.svc" $inNamespace) $qualified) -}}
{{- end -}}
{{- if ne .Values.external.type "None" -}}
  {{- range until (int .Values.replicas) -}}
    {{- $hosts = append $hosts (replace "{id}" (toString .) $.Values.external.host) -}}
  {{- end -}}
{{- end -}}

{{- concat $hosts .Values.tls.extraNames | uniq | toYaml -}}
{{- end }}
