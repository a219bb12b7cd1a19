image:
  # Where you have copied the image to. Needed.
  repository: ""
  # The chart's version, unless given.
  tag: ""
  pullSecrets: []

# Fixed once the cluster is founded.
members: 3
# "existing" lets a member without data join, after 'member add'. A change restarts nobody.
clusterState: new
clusterDomain: cluster.local

# A secret with tls.crt, tls.key and ca.crt: TLS for clients and between members. Fixed once the cluster is founded.
tlsSecret: ""

# Further flags of 'quorate server'.
extraArgs: []

storage:
  size: 8Gi
  className: ""
resources:
  requests: {cpu: 250m, memory: 512Mi}

# No two members on one node.
onePerNode: true
nodeSelector: {}
tolerations: []
podAnnotations: {}
