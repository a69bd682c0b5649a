{{- $name := include "thalweg.name" . }}
{{- $account := include "thalweg.serviceAccount" . }}
{{- $subject := dict "kind" "ServiceAccount" "name" $account "namespace" .Release.Namespace }}
{{- if .Values.serviceAccount.create }}
# Only the init container gets this account's token.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $annotations := .Values.serviceAccount.annotations }}
  {{- include "thalweg.metadata" (dict "root" . "name" $account "annotations" $annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" $name) | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}-cluster-id]}
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" $name) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {{ toJson $subject }}
{{- if .Values.rack.enabled }}
{{- $role := printf "%s:%s" .Release.Namespace $name }}
{{- $metadata := omit (include "thalweg.metadata" (dict "root" . "name" $role) | fromYaml) "namespace" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {{ toJson $subject }}
{{- end }}
