{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "thalweg.name" . }}
  labels:
    {{- include "thalweg.labels" . | fromYaml | merge (dict) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  # Names the job `thalweg`, as the alerts in packaging/monitoring expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "thalweg.selector" . | nindent 6 }}
  endpoints:
    - {port: metrics, interval: {{ quote .Values.serviceMonitor.interval }}}
{{- end }}
