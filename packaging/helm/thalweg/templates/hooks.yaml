{{- $name := include "thalweg.name" . }}
{{- $shared := list
  (printf "--replicas=%d" (int .Values.replicas))
  (printf "--controllers=%d" (int .Values.controllers))
  "--command-config=/etc/thalweg/config/hook.properties"
}}
{{- $drain := concat (list "kubernetes" "drain" (printf "--throttle=%d" (int64 .Values.upgrade.drainThrottle))) $shared }}
{{- $finish := list "kubernetes" "finish" (print "--admin=" .Values.auth.admin) "--password-file=/etc/thalweg/admin/password" }}
{{- $hooks := dict "finish" (list "post-install,post-upgrade,post-rollback" (concat $finish $shared)) }}
{{- if eq .Values.upgrade.precondition "none" }}
  {{- $current := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" dict }}
  {{- $firstBroker := get $current (printf "node-%d.properties" (int .Values.controllers)) }}
  {{- if or (hasKey $current (printf "node-%d.properties" (int .Values.replicas))) (contains "process.roles=broker,controller" $firstBroker) }}
    {{- fail "cannot remove brokers or controllers with upgrade.precondition=none, because it skips the drain" }}
  {{- end }}
{{- else }}
  {{- /* A rollback does not require a healthy cluster, because it is how you repair a failed upgrade. */}}
  {{- $_ := set $hooks "rollback" (list "pre-rollback" $drain) }}
  {{- if eq .Values.upgrade.precondition "healthy" }}{{ $drain = append $drain "--require-healthy" }}{{ end }}
  {{- $_ := set $hooks "drain" (list "pre-upgrade" $drain) }}
{{- end }}
{{- range $hook, $spec := $hooks }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $hook }}
  labels:
    {{- include "thalweg.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ first $spec }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "thalweg.releaseLabels" $ | nindent 8 }}
        app.kubernetes.io/component: hook
    spec:
      {{- include "thalweg.commandPod" (list $ (last $spec)) | nindent 6 }}
{{- end }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
    app.kubernetes.io/component: test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- $health := list "cluster" "health" "--command-config=/etc/thalweg/config/admin.properties" }}
  {{- include "thalweg.commandPod" (list . $health) | nindent 2 }}
