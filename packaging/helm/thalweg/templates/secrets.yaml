{{- /* Generated values are read back from the cluster, so that an upgrade keeps them. */ -}}
{{- $name := include "thalweg.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (printf "%s-admin" $name) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-admin
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $stored }}
{{- end }}

{{- if .Values.tls.existingSecret }}
  {{- if .Values.tls.extraNames }}{{ fail "tls.extraNames applies only to a generated certificate: add the names to your own" }}{{ end }}
{{- else }}
{{- if not (regexMatch "^CN=[A-Za-z0-9.-]+$" .Values.tls.subject) }}
  {{- fail "tls.subject must have the form CN=NAME for a generated certificate" }}
{{- end }}
{{- $ca := dict }}
{{- with lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name) }}
  {{- $ca = buildCustomCert (index .data "tls.crt") (index .data "tls.key") }}
{{- else }}
  {{- $ca = genCAWithKey (printf "%s CA" $name) 3650 (genPrivateKey "ecdsa") }}
{{- end }}

{{- /* localhost is for `kubectl port-forward`. */}}
{{- $names := concat (list (printf "*.%s" (include "thalweg.nodeDomain" .)) "localhost" "127.0.0.1") .Values.tls.extraNames }}
{{- range list $name (printf "%s-services" $name) }}
  {{- $inNamespace := printf "%s.%s" . $.Release.Namespace }}
  {{- $names = concat $names (list . $inNamespace (printf "%s.svc" $inNamespace) (printf "%s.%s" . (include "thalweg.domain" $))) }}
{{- end }}
{{- if ne .Values.external.type "None" }}
  {{- range until (int .Values.replicas) }}{{ $names = append $names (replace "{id}" (toString .) $.Values.external.host) }}{{ end }}
{{- end }}
{{- $addresses := list }}{{ $hosts := list }}
{{- range uniq $names }}
  {{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $hosts = append $hosts . }}{{ end }}
{{- end }}

{{- /* The certificate is issued again when its inputs change, and by the first upgrade of each calendar year. */}}
{{- $inputs := list $ca.Cert .Values.tls.subject $names (now | date "2006") | toJson | sha256sum }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
{{- $keystore := dig "data" "tls-combined.pem" "" $stored }}
{{- if ne $inputs (dig "metadata" "annotations" "checksum/inputs" "" $stored) }}
  {{- $certificate := genSignedCertWithKey (trimPrefix "CN=" .Values.tls.subject) $addresses $hosts 825 $ca (genPrivateKey "ecdsa") }}
  {{- $keystore = print $certificate.Key $certificate.Cert | b64enc }}
{{- end }}
---
# No pod mounts the CA's private key.
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-ca
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tls
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
  annotations:
    checksum/inputs: {{ quote $inputs }}
data:
  tls-combined.pem: {{ $keystore }}
  ca.crt: {{ b64enc $ca.Cert }}
{{- end }}
