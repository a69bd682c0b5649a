{{- /* The hooks that run after the other objects have changed. */ -}}
{{- $values := .Values }}
{{- $volumes := list "config" "tls" "admin" }}
{{- $asAdmin := "--command-config=/etc/thalweg/config/admin.properties" }}

{{- $replication := include "thalweg.replicationConfigs" . | fromYaml }}
{{- $finish := list
  "kubernetes" "finish"
  (printf "--replicas=%d" (int $values.replicas))
  (printf "--controllers=%d" (int $values.controllers))
  (print "--min-isr=" (get $replication "min.insync.replicas"))
  (print "--transaction-min-isr=" (get $replication "transaction.state.log.min.isr"))
  (print "--share-min-isr=" (get $replication "share.coordinator.state.topic.min.isr"))
  (print "--admin=" $values.auth.admin)
  "--password-file=/etc/thalweg/admin/password"
  "--command-config=/etc/thalweg/config/hook.properties"
}}
{{- $finish = concat $finish (include "thalweg.releaseArgs" . | fromYamlArray) }}
{{ include "thalweg.hookJob" (dict
  "root" . "name" "finish" "events" "post-install,post-upgrade,post-rollback" "weight" 1
  "args" $finish "volumes" $volumes
) }}

{{- if $values.apply.declaration }}
{{- $apply := list "apply" "/etc/thalweg/config/declaration.json" $asAdmin }}
---
# This hook logs in with SCRAM, because only then can it tell whether a user's password has changed. A rollback skips
# it, because partition counts cannot go back.
{{ include "thalweg.hookJob" (dict
  "root" . "name" "apply" "events" "post-install,post-upgrade" "weight" 2
  "args" $apply "volumes" $volumes "env" $values.apply.env
) }}
{{- end }}
---
apiVersion: v1
kind: Pod
metadata:
  {{- include "thalweg.metadata" (dict
    "root" .
    "name" (print (include "thalweg.name" .) "-test")
    "labels" (merge (dict "app.kubernetes.io/component" "test") $values.hooks.podLabels)
    "annotations" (merge
      (dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation")
      $values.hooks.podAnnotations
    )
  ) | nindent 2 }}
spec:
  {{- $health := list "cluster" "health" $asAdmin }}
  {{- include "thalweg.commandPod" (dict "root" . "args" $health "volumes" $volumes) | nindent 2 }}
