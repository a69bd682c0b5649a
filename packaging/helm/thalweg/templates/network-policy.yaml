{{- $policy := .Values.networkPolicy }}
{{- if $policy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" (include "thalweg.name" .)) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "thalweg.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The nodes and the hooks.
    - from:
        - podSelector:
            matchLabels:
              {{- include "thalweg.releaseLabels" . | nindent 14 }}
    {{- /* A rule with no peers would admit everyone, so an empty list omits its rule. */}}
    {{- with $policy.clients }}
    - from: {{ toJson . }}
      ports:
        - port: 9092
        {{- range $port := include "thalweg.servicePorts" $ | fromYaml }}
        - port: {{ $port }}
        {{- end }}
    {{- end }}
    {{- with $policy.metrics }}
    - from: {{ toJson . }}
      ports:
        - port: 9404
    {{- end }}
    {{- if ne .Values.external.type "None" }}
    # A Service replaces the client's address, so only external.sourceRanges can restrict these connections.
    - ports:
        - port: 9095
    {{- end }}
    {{- range $policy.extraIngress }}
    - {{ toJson . }}
    {{- end }}
{{- end }}
