# NAME below is the release's name if that contains `anchorhold`, and otherwise RELEASE-anchorhold.
# The chart creates no secret: its notes print the commands.

image:
  # No registry has the image: push it to yours, and name it here.
  repository: anchorhold
  # Empty: the chart's version.
  tag: ""
  # sha256:…, in place of the tag.
  digest: ""
  # Empty: the default of Kubernetes.
  pullPolicy: ""
  # Names of secrets with the registry's credentials.
  pullSecrets: []

# Nodes: at least three, and best a multiple of three. Decommission a node before you lower this.
replicas: 3

# Each node's volume. Kubernetes does not let an upgrade change these.
storage:
  size: 50Gi
  # Empty: the default class. It needs `volumeBindingMode: WaitForFirstConsumer`.
  className: ""

# Of each node. No CPU limit: a throttled node delays every call.
resources:
  requests: { cpu: "1", memory: 4Gi }
  limits: { memory: 4Gi }

# For the nodes and the backup pod.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# Adds to runAsNonRoot, the default seccomp profile, and 6480 as runAsUser, runAsGroup and fsGroup. A key that is
# null is left out. For OpenShift, which chooses the three ids itself, `{}` leaves them all out.
# podSecurityContext: {}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
serviceAccount:
  create: false
  # Empty: NAME if it is created, and otherwise the namespace's default.
  name: ""
  annotations: {}

# Further variables of the nodes, such as OTEL_EXPORTER_OTLP_ENDPOINT: a list of `name` with `value` or `valueFrom`.
extraEnv: []

# The service for clients. For those outside Kubernetes, choose LoadBalancer and name its host in tls.extraHosts.
service:
  type: ClusterIP
  annotations: {}

clusterDomain: cluster.local

# The nodes' anchorhold.toml: see docs/reference/configuration.md. A change restarts the pods one at a time.
# Pass it with `--set-file config=FILE`. An upgrade with a wrong setting fails before it changes anything.
config: |
  log_format = "json"

tls:
  # The secret with tls.crt and tls.key. Empty: NAME-tls.
  secret: ""
  # The config map with ca.crt, the trusted CAs. Empty: NAME-ca.
  caConfigMap: ""
  # Further DNS names of the certificate.
  extraHosts: []
  # With a name, this issuer of cert-manager fills and renews the secret. Its CA must serve this
  # cluster alone: see docs/operate/tls.md.
  issuer:
    name: ""
    kind: Issuer

adminKey:
  # The secret with admin.key. Empty: NAME-admin.
  secret: ""

# Finds anchors in other light: see docs/reference/localization.md.
aliked:
  enabled: false
  # The config map with aliked-t16.pth. Empty: NAME-aliked.
  configMap: ""

# Continuous backups: see docs/operate/backup.md.
backup:
  enabled: false
  # s3://, gs:// or az://BUCKET/PREFIX. Required with `enabled`.
  location: ""
  # Every point of this period can be restored: 12h, 7d or 6months. Not `m`, which would be minutes.
  keep: 7d
  # Set it once the accounts of other, pinned regions have a job of their own. Until then they count as not backed up.
  withoutPinned: false
  # The secret with the bucket's credentials and ANCHORHOLD_ADMIN_KEY. Empty: NAME-backup.
  # Give that key the role `backup`, in a section [admin_keys.backup] of `config`.
  secret: ""
  # One of its own, so that the nodes do not get the bucket's role. Empty name: NAME-backup if it is
  # created, and otherwise that of the nodes.
  serviceAccount:
    create: false
    name: ""
    annotations: {}
  extraEnv: []
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 1Gi }

# For the Prometheus Operator, with the labels that deploy/prometheus/alerts.yml expects.
# The backup pod gets a PodMonitor.
serviceMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects its monitors.
  labels: {}

# The rules of deploy/prometheus/alerts.yml. They cover all clusters: enable them in one release.
prometheusRule:
  enabled: false
  labels: {}
