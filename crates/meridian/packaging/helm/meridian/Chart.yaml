apiVersion: v2
name: meridian
description: A masterless, multi-datacenter key-value store
type: application
version: 0.1.4
appVersion: 0.1.4
kubeVersion: ">=1.25.0-0"
