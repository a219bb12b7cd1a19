image:
  # Required. The repository that holds your copy of the image.
  repository: ""
  # Defaults to the chart's version.
  tag: ""
  pullSecrets: []

# The number of members. It cannot be changed after bootstrap.
members: 3
# Set to "existing" to let a member without data join after 'member add'. Changing it restarts no pods.
clusterState: new
clusterDomain: cluster.local

# The name of a secret with tls.crt, tls.key and ca.crt. It enables TLS for client and peer connections. TLS
# cannot be enabled or disabled after bootstrap.
tlsSecret: ""

# Additional flags for 'quorate server'.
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
