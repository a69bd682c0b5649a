apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "thalweg.metadata" (dict "root" . "name" (include "thalweg.name" .)) | nindent 2 }}
data:
  {{- range $pool := include "thalweg.pools" . | fromYaml }}
  {{- range $index := until (int $pool.count) }}
  {{- $id := add $pool.firstId $index }}
  node-{{ $id }}.properties: |
    {{- include "thalweg.nodeConfig" (list $ $id) | trim | nindent 4 }}
  {{- end }}
  {{- end }}
  # For the preflight hook of the next upgrade.
  settings.json: {{ include "thalweg.settings" . | quote }}
  {{- with .Values.apply.declaration }}
  declaration.json: {{ toJson . | quote }}
  {{- end }}
  # For `kubectl exec`, `helm test` and the apply hook.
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
  # The other hooks authenticate as a node, because one of them sets the administrator's password.
  hook.properties: |
    bootstrap.servers={{ include "thalweg.bootstrap" . }}:9094
    security.protocol=SSL
    ssl.keystore.type=PEM
    ssl.keystore.location=/etc/thalweg/tls/tls-combined.pem
    ssl.truststore.type=PEM
    ssl.truststore.location=/etc/thalweg/tls/ca.crt
