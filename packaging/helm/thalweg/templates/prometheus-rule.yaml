{{- if .Values.prometheusRule.enabled }}
{{- $name := include "thalweg.name" . }}
{{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups }}
{{- if not $groups }}{{ fail "files/alerts.yml has no rules: it must be a link to the monitoring directory" }}{{ end }}

{{- /* One Prometheus may scrape several releases, and a sum over all of them would hide the failure of one. Each metric
       therefore gets a matcher for this release, which is then joined with the matcher that it already has. */}}
{{- $service := printf "%s-nodes" $name }}
{{- $scoped := printf "${1}{namespace=%q,service=%q}" .Release.Namespace $service }}
{{- $labels := merge (dict "namespace" .Release.Namespace "service" $service) .Values.prometheusRule.alertLabels }}
{{- range $group := $groups }}
  {{- range $rule := $group.rules }}
    {{- $expression := regexReplaceAll `\b(up|(?:kafka|thalweg)_\w+)\b` $rule.expr $scoped | replace "}{" "," }}
    {{- $_ := set $rule "expr" $expression }}
    {{- $_ := set $rule "labels" (merge (dict) $labels $rule.labels) }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" $name "labels" .Values.prometheusRule.labels) | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
