# docs/kubernetes.md explains these values.

image:
  # The name from `docker build -t twistedetcd:0.4.0 -f deploy/Dockerfile .`; push it where your nodes can pull it.
  repository: twistedetcd
  # The chart's appVersion if empty.
  tag: ""
  # If empty, Never for the name above, which a node would look up in a public registry, and otherwise IfNotPresent.
  pullPolicy: ""
  pullSecrets: []

# From 3 to 5. Before lowering it, remove the last members with `etcdctl member remove`.
replicas: 3

# Fixed at installation.
clusterDomain: cluster.local
storage:
  size: 10Gi
  # The cluster's default class if empty.
  className: ""

# Secrets with the keys tls.crt, tls.key and ca.crt.
tls:
  clientSecret: ""
  # With clientSecret, require client certificates that its ca.crt has signed.
  clientCertAuth: true
  # Fixed at installation. Its CA must sign only member certificates.
  peerSecret: ""

# Continuous backups, to either an S3 bucket or a volume.
backup:
  # s3://bucket/prefix
  s3: ""
  # A Secret of environment variables, such as AWS_ACCESS_KEY_ID.
  environmentSecret: ""
  # An existing ReadWriteMany PersistentVolumeClaim.
  claim: ""
  interval: 6h
  keep: 8

console:
  enabled: false

# Lets only members reach the peer port, through which any process could join.
networkPolicy:
  enabled: true

# Further flags, such as --auto-compaction-retention=8h. They override the chart's.
extraArgs: []

# Whether members must be on different nodes: preferred or required.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
podAnnotations: {}

resources:
  requests:
    cpu: 250m
    memory: 512Mi

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  # Makes the volumes writable and the TLS keys readable.
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
