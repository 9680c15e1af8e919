image:
  # Build the image from the Dockerfile, and push it to a registry of yours.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# One StatefulSet each. The order, names, `initialNodes` and `replicationFactor` form the initial
# topology, which cannot change after installation. To grow, set `replicas`. To add a datacenter,
# append it with `initialNodes: 0`.
datacenters:
  - name: dc1
    initialNodes: 3
    # The number of pods. Default: initialNodes.
    # replicas: 4
    # The default replication factor. Default: initialNodes, but at most 3.
    # replicationFactor: 3
    # nodeSelector: {topology.kubernetes.io/region: us-east}
    # tolerations: []
    # storageClass: fast

# Whether the pods of a datacenter must run on different Kubernetes nodes: required or preferred.
antiAffinity: required

# A Secret with the keys `cluster.secret` and `password`. By default the chart generates one and
# keeps it across upgrades. Set this if a tool renders the chart without access to the cluster.
existingSecret: ""

tls:
  # Without TLS, whoever reaches port 5001 of a pod can read and write all data.
  enabled: true
  # A Secret that you create, with `ca.crt` and the files below. Default: RELEASE-tls.
  secretName: ""
  # For one certificate that names all nodes, as from cert-manager, use tls.crt and tls.key.
  certFile: node-$(POD_NAME).crt
  keyFile: node-$(POD_NAME).key

# Further configuration keys for all nodes. A change restarts the pods one by one.
config: {}
#   storage.memory_mb: 1024

# Further environment variables, such as credentials for backups.
env: []

storage:
  size: 20Gi
  # Default: the cluster's default class. A datacenter's `storageClass` overrides it.
  storageClass: ""

# `limits.memory` defaults to the largest of 2Gi, the request and three times `storage.memory_mb`.
# Unless that key is set, a node takes a third of the limit for its caches and memtables.
resources:
  requests:
    cpu: "1"
    memory: 1Gi

podAnnotations: {}
clusterDomain: cluster.local
