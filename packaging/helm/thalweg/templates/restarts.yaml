{{- /* Replaces the nodes' pods after their template has changed. */ -}}
{{- $values := .Values }}
{{- $name := printf "%s-restarts" (include "thalweg.name" .) }}
{{- $metadata := include "thalweg.metadata" (dict "root" . "name" $name) }}

{{- $args := list "kubernetes" "restart" }}
{{- $statefulSets := list }}
{{- $pods := list }}
{{- range $pool := include "thalweg.pools" . | fromYaml }}
  {{- $args = append $args (print "--statefulset=" $pool.name) }}
  {{- $statefulSets = append $statefulSets $pool.name }}
  {{- range until (int $pool.count) }}
    {{- $pods = append $pods (printf "%s-%d" $pool.name (add $pool.firstId .)) }}
  {{- end }}
{{- end }}
{{- $command := dict "root" . "volumes" (list "token") "account" "restarts" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $statefulSets }}}
  - {apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
{{- $selector := merge (dict "app.kubernetes.io/component" "restarts") (include "thalweg.releaseLabels" . | fromYaml) }}
# It runs all the time, because `kubectl rollout restart` runs no hook.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  selector:
    matchLabels: {{ toJson $selector }}
  template:
    metadata:
      labels: {{ merge (dict) $selector $values.hooks.podLabels $values.commonLabels | toJson }}
      annotations: {{ toJson $values.hooks.podAnnotations }}
    spec:
      {{- include "thalweg.commandPod" (merge (dict "args" $args "restartPolicy" "Always") $command) | nindent 6 }}
---
# Helm and Argo CD do not wait for the pods of a StatefulSet with the strategy OnDelete, but they wait for this hook.
{{ include "thalweg.hookJob" (merge
  (dict "name" "restart" "events" "post-install,post-upgrade,post-rollback" "weight" 0)
  (dict "args" (append $args "--until-ready"))
  $command
) }}
