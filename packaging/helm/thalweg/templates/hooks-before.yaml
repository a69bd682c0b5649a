{{- /* The hooks that run before the other objects change. Argo CD runs them at every sync, including the first, so
       they must not depend on those objects. */ -}}
{{- $name := include "thalweg.name" . }}
{{- $values := .Values }}
{{- $events := "pre-install,pre-upgrade,pre-rollback" }}
{{- $releaseArgs := include "thalweg.releaseArgs" . | fromYamlArray }}
{{- $skipsDrain := eq $values.upgrade.precondition "none" }}

{{- $labels := merge (include "thalweg.releaseLabels" . | fromYaml) $values.commonLabels }}
{{- $preflight := list "kubernetes" "preflight" (print "--settings=" (include "thalweg.settings" .)) }}
{{- $preflight = concat $preflight $releaseArgs (include "thalweg.labelArgs" $labels | fromYamlArray) }}
{{- if $skipsDrain }}
  {{- $preflight = append $preflight "--skip-drain" }}
{{- end }}

{{- $secrets := list }}
{{- if not $values.auth.existingSecret }}
  {{- $secrets = append $secrets (print $name "-admin") }}
  {{- $preflight = append $preflight "--generate-password" }}
{{- end }}
{{- if not $values.tls.existingSecret }}
  {{- $secrets = concat $secrets (list (print $name "-ca") (print $name "-tls")) }}
  {{- $preflight = append $preflight (print "--generate-certificate=" (trimPrefix "CN=" $values.tls.subject)) }}
  {{- range include "thalweg.certificateHosts" . | fromYamlArray }}
    {{- $preflight = append $preflight (print "--certificate-host=" .) }}
  {{- end }}
{{- end }}

{{- $account := include "thalweg.hookMetadata" (dict "root" . "name" "hooks" "events" $events "weight" -3) }}
# This account and its permissions exist only while the hooks run.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $account | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- $account | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $name }}, {{ $name }}-cluster-id]}
  {{- with $secrets }}
  - {apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: {{ toJson . }}}
  # Kubernetes cannot restrict `create` to a name.
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  {{- end }}
  {{- if not $values.tls.existingSecret }}
  - {apiGroups: [""], resources: [secrets], verbs: [update], resourceNames: [{{ $name }}-tls]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- $account | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-hooks}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-hooks, namespace: {{ quote .Release.Namespace }}}
---
{{ include "thalweg.hookJob" (dict
  "root" . "name" "preflight" "events" $events "weight" -2 "args" $preflight "volumes" (list "token")
) }}

{{- if not $skipsDrain }}
{{- $drain := list
  "kubernetes" "drain"
  (printf "--replicas=%d" (int $values.replicas))
  (printf "--controllers=%d" (int $values.controllers))
  (printf "--throttle=%d" (int64 $values.upgrade.drainThrottle))
  "--command-config=/etc/thalweg/config/hook.properties"
}}
{{- $drain = concat $drain $releaseArgs }}
{{- $volumes := list "token" "installed-config" "tls" }}
---
# A rollback does not require a healthy cluster, because it is how you repair a failed upgrade.
{{ include "thalweg.hookJob" (dict
  "root" . "name" "rollback" "events" "pre-rollback" "weight" -1 "args" $drain "volumes" $volumes
) }}
{{- if eq $values.upgrade.precondition "healthy" }}
  {{- $drain = append $drain "--require-healthy" }}
{{- end }}
---
{{ include "thalweg.hookJob" (dict
  "root" . "name" "drain" "events" "pre-upgrade" "weight" -1 "args" $drain "volumes" $volumes
) }}
{{- end }}
