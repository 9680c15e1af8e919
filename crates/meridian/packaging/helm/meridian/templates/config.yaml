apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: {{- include "meridian.labels" . | nindent 4 }}
data:
  meridian.toml: |
    {{- include "meridian.config" . | nindent 4 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-topology
  labels: {{- include "meridian.labels" . | nindent 4 }}
# Nodes refuse a peer with another initial topology, so an upgrade that changes it must fail.
immutable: true
data:
  topology.toml: |
    {{- include "meridian.topology" . | nindent 4 }}
