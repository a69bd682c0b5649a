{{- /* Rejects combinations of values that the schema cannot express. Renders nothing. */ -}}
{{- $values := .Values }}

{{- if and (not $values.dedicatedControllers.enabled) (gt (int $values.controllers) (int $values.replicas)) }}
  {{- $problem := printf "controllers (%v) exceeds replicas (%v)" $values.controllers $values.replicas }}
  {{- fail (print $problem ": set controllers to 1, or add replicas") }}
{{- end }}
{{- if not $values.dedicatedControllers.enabled }}
  {{- range $key, $value := $values.dedicatedControllers }}
    {{- if $value }}{{ fail (printf "dedicatedControllers.%s requires dedicatedControllers.enabled" $key) }}{{ end }}
  {{- end }}
{{- end }}

{{- /* The node prefers these variables to its file, so they could move it to a directory outside its volume. */}}
{{- range $values.env }}
  {{- if or (hasPrefix "KAFKA_" .name) (eq .name "NODE_ID") }}
    {{- fail (printf "env: %s could override a config that the chart sets: use config, or another name" .name) }}
  {{- end }}
{{- end }}
{{- range $values.extraVolumes }}
  {{- if has .name (list "data" "run" "config" "tls" "admin" "token") }}
    {{- fail (printf "extraVolumes: the chart has a volume named %s: use another name" .name) }}
  {{- end }}
{{- end }}
{{- range $values.extraVolumeMounts }}
  {{- $path := printf "/%s/" .mountPath | clean | printf "%s/" }}
  {{- if hasPrefix "/var/lib/thalweg/" $path }}
    {{- fail (printf "extraVolumeMounts: %s would hide the node's data: use another path" .mountPath) }}
  {{- end }}
{{- end }}

{{- $chartLabels := list
  "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" "app.kubernetes.io/version"
  "app.kubernetes.io/managed-by" "thalweg/role" "apps.kubernetes.io/pod-index"
}}
{{- range keys $values.commonLabels $values.podLabels }}
  {{- if has . $chartLabels }}{{ fail (printf "the chart sets the label %s: remove it" .) }}{{ end }}
{{- end }}

{{- if not $values.serviceAccount.create }}
  {{- if not $values.serviceAccount.name }}
    {{- fail "serviceAccount.create=false requires serviceAccount.name" }}
  {{- end }}
  {{- if $values.serviceAccount.annotations }}
    {{- fail "serviceAccount.annotations applies only to an account that the chart creates: annotate your own" }}
  {{- end }}
{{- end }}

{{- if $values.tls.existingSecret }}
  {{- if $values.tls.extraNames }}
    {{- fail "tls.extraNames applies only to a generated certificate: add the names to your own" }}
  {{- end }}
{{- else if not (regexMatch "^CN=[A-Za-z0-9.-]+$" $values.tls.subject) }}
  {{- fail "tls.subject must have the form CN=NAME for a generated certificate" }}
{{- end }}

{{- $external := $values.external }}
{{- if and $external.sourceRanges (ne $external.type "LoadBalancer") }}
  {{- fail "external.sourceRanges requires external.type=LoadBalancer" }}
{{- end }}
{{- if eq $external.type "None" }}
  {{- if or $external.host $external.annotations }}
    {{- fail "external access is disabled: set external.type to NodePort or LoadBalancer" }}
  {{- end }}
{{- else if not $external.host }}
  {{- fail "external.host is required: set it to the address at which clients reach a broker" }}
{{- end }}
{{- $hasSeveralLoadBalancers := and (eq $external.type "LoadBalancer") (gt (int $values.replicas) 1) }}
{{- if and $hasSeveralLoadBalancers $external.host (not (contains "{id}" $external.host)) }}
  {{- fail "external.host must contain {id}, because each broker has its own load balancer" }}
{{- end }}

{{- if and $values.apply.env (not $values.apply.declaration) }}
  {{- fail "apply.env requires apply.declaration" }}
{{- end }}
{{- range $values.apply.declaration.users }}
  {{- if eq .name $values.auth.admin }}
    {{- fail (printf "apply.declaration: the chart sets the password of %s: use auth.existingSecret" .name) }}
  {{- end }}
{{- end }}

{{- if and $values.prometheusRule.enabled (not $values.serviceMonitor.enabled) }}
  {{- fail "prometheusRule.enabled requires serviceMonitor.enabled, because the rules select that monitor's series" }}
{{- end }}
