{{- range $role, $pool := include "thalweg.pools" . | fromYaml }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "thalweg.metadata" (dict "root" $ "name" $pool.name) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "thalweg.roleSelector" (list $ $role) | nindent 6 }}
{{- end }}
