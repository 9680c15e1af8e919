{{- range .Values.datacenters }}
{{- /* The budget of a single pod would allow its eviction while it works, and refuse it while it does not. */}}
{{- if gt (int (ternary .replicas .initialNodes (hasKey . "replicas"))) 1 }}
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
{{- end }}
