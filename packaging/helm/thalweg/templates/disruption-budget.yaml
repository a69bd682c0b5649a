apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "thalweg.name" . }}
  labels:
    {{- include "thalweg.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "thalweg.selector" . | nindent 6 }}
