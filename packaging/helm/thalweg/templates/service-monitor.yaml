{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- $name := include "thalweg.name" . }}
  {{- include "thalweg.metadata" (dict "root" . "name" $name "labels" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  # Names the job `thalweg`, as the alerts in packaging/monitoring expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "thalweg.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ quote .Values.serviceMonitor.interval }}
      {{- if .Values.serviceMonitor.strimziLabels }}
      # The Prometheus Operator adds `namespace` itself.
      relabelings:
        - {action: replace, targetLabel: kubernetes_pod_name, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: replace, targetLabel: strimzi_io_cluster, replacement: {{ quote $name }}}
        - {action: replace, targetLabel: strimzi_io_name, replacement: {{ printf "%s-kafka" $name | quote }}}
        - {action: replace, targetLabel: container, replacement: kafka}
      {{- end }}
{{- end }}
