{{- range .Values.datacenters }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ .name }}
  labels: {{- include "meridian.labels" $ | nindent 4 }}
spec:
  # Any two nodes of a datacenter share vnodes.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "meridian.datacenterSelector" (list $ .) | nindent 6 }}
{{- end }}
