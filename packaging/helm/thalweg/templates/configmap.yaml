{{- if gt (int .Values.controllers) (int .Values.replicas) }}
{{- fail (printf "controllers (%v) exceeds replicas (%v): set controllers to 1, or add replicas" .Values.controllers .Values.replicas) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "thalweg.name" . }}
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
data:
  {{- range until (int .Values.replicas) }}
  node-{{ . }}.properties: |
    {{- include "thalweg.nodeConfig" (list $ .) | trim | nindent 4 }}
  {{- end }}
  # For `kubectl exec` and `helm test`.
  admin.properties: |
    bootstrap.servers={{ include "thalweg.bootstrap" . }}:9092
    security.protocol=SASL_SSL
    sasl.mechanism=SCRAM-SHA-512
    sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
      username="{{ .Values.auth.admin }}" password="${dir:/etc/thalweg/admin:password}";
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/thalweg/tls/ca.crt
    config.providers=dir
    config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
  # The hooks authenticate as a node, because one of them sets the administrator's password.
  hook.properties: |
    bootstrap.servers={{ include "thalweg.bootstrap" . }}:9094
    security.protocol=SSL
    ssl.keystore.type=PEM
    ssl.keystore.location=/etc/thalweg/tls/tls-combined.pem
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/thalweg/tls/ca.crt
