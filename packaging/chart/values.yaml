image:
  # Required. The repository that holds your copy of the image.
  repository: ""
  # Defaults to the chart's version.
  tag: ""
  pullSecrets: []

# The number of members. It cannot be changed after bootstrap.
members: 3
# Set to "existing" to let a member without data join after 'quorate member replace'. Changing it restarts no
# pods.
clusterState: new
clusterDomain: cluster.local

# The name of a secret with tls.crt, tls.key and ca.crt. It enables TLS for client and peer connections. TLS
# cannot be enabled or disabled after bootstrap.
tlsSecret: ""
# The name of a secret whose key "password" holds the initial password of the user root.
rootPasswordSecret: ""
# Both secrets are required unless this is true. Any pod can then read or change all data.
insecure: false

# Any of etcd3 (port 2379), eventstore (2113), etcd2 (4001), balsa (8000), colonies (50080) and console (2384).
apis: [etcd3]
# Required with the Colonies API: the ID of the owner's key.
coloniesServerId: ""

# Additional flags for 'quorate start'.
extraArgs: []

storage:
  size: 8Gi
  className: ""
resources:
  requests: {cpu: 250m, memory: 512Mi}

# Schedule at most one member on each node.
onePerNode: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
