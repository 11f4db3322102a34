image:
  # Required. Build deploy/Containerfile and push it to your registry.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# raft: a StatefulSet with a volume for each member. postgresql: a Deployment over your database.
backend: raft
replicas: 3
clusterDomain: cluster.local
# More flags for `trimaran serve`, such as --auto-compaction-retention=1h. The restore job gets those about storage.
extraArgs: []
# For the members and both jobs, as in a container's spec.
extraEnv: []
# The members' configuration file, in TOML. It must not have the settings that other values control, such as URLs and TLS.
config: ""
# Files for it to refer to, such as a policy, schemas or an OIDC provider's CA: {NAME: TEXT}. They are mounted at
# /etc/trimaran/config/NAME from a ConfigMap, so keep secrets out of them. Changing `config` or `files` restarts the members.
files: {}
# For the members and the restore job, as in a pod's spec.
extraVolumes: []
extraVolumeMounts: []

raft:
  # Kubernetes does not allow changing these two after the installation. An empty class is the cluster's default.
  storageSize: 8Gi
  storageClass: ""
  # The leader removes members that are silent for this long, down to three voters. Scaling down depends on it.
  # A duration such as 90s, 10m or 1h30m, or "0" for never.
  removeDeadMembersAfter: 5m

postgresql:
  # Required for this backend: a Secret that holds the connection string.
  secretName: ""
  secretKey: dsn
  schema: trimaran
  # A Secret whose ca.crt signs the database's certificate. Makes verify-full the default sslmode.
  caSecretName: ""
  # Cache the state in an emptyDir, so that only its index has to fit in memory.
  stateCache: false

# Each Secret has tls.crt and tls.key. Those that verify the other side also need ca.crt, as cert-manager writes it.
tls:
  client:
    secretName: ""
    requireClientCertificate: false
    # A Secret whose ca.crt signs the clients' certificates. Defaults to secretName.
    caSecretName: ""
  peer:
    secretName: ""

# Encryption of the stored data and of backups: a Secret whose data.key was written by `trimaran encryption add-key`.
encryption:
  secretName: ""

# Signed auth tokens: a Secret whose jwt.key is a private key in PEM format.
jwt:
  secretName: ""
  signMethod: EdDSA

backup:
  # The recommended backup: the leader archives every change, so that any second can be restored.
  continuous:
    # Turns it on: s3://BUCKET/PREFIX/, or a directory in extraVolumeMounts that all members share.
    url: ""
    # Durations. If empty: at most 10s behind, restorable for 7d, and a full snapshot every 24h.
    interval: ""
    retention: ""
    snapshotInterval: ""
  # A CronJob that saves snapshots, in addition or instead. Continuous backup needs none of these four.
  enabled: false
  schedule: "17 * * * *"
  # s3://BUCKET/PREFIX/
  url: ""
  keep: 48
  # A Secret whose entries become environment variables of the jobs and, with continuous backup to S3, of the members:
  # AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL. With auth, the CronJob needs ETCDCTL_USER (root:PASSWORD).
  envSecretName: ""
  # A Secret whose ca.crt signs the S3 server's certificate, if the system's CAs do not.
  caSecretName: ""
  # For the jobs' cloud identity, instead of access keys. Defaults to the members' account, which continuous backup uses.
  serviceAccountName: ""
  # For the CronJob: a Secret with tls.crt and tls.key. Required with tls.client.requireClientCertificate.
  clientCertificateSecretName: ""
  timeoutSeconds: 3000
  resources: {}

# Installs a Raft cluster from a backup, with the credentials of `backup`. deploy/README.md has the two steps.
restore:
  # The URL of a continuous backup, s3://BUCKET/PREFIX/ for the CronJob's newest snapshot, or the URL of one snapshot.
  url: ""
  # More flags for `trimaran snapshot restore`, such as --to=2027-01-31T09:30:00Z or --bump-revision.
  # To continue the old cluster's continuous backup, add --adopt.
  extraArgs: []

# Continues from one member's data after the loss of a quorum. deploy/README.md has the steps.
recovery:
  # The name of the pod whose data to keep.
  survivor: ""
  # A new name for each recovery, such as today's date. A recovery runs only once.
  id: ""
  # Each pod first copies its data, on its own volume. Skip that only if there is no space for it.
  skipCopy: false

# Admits only members to the peer port, and only this release's pods and `clients` to the client port.
networkPolicy:
  enabled: true
  # Entries of a NetworkPolicy's `from`, such as {podSelector: {matchLabels: {app: patroni}}}. A list replaces this default,
  # which is every pod in the release's namespace.
  clients: [{podSelector: {}}]
  # The same for the metrics port, which serves no keys. Without a list, it is open to everyone.
  metrics: null
  # For Istio's ambient mesh: admits the release's pods, `clients` and `metrics` to its tunnel, port 15008. Through that, they
  # can reach every port, including the peer port.
  istioAmbient: false

serviceAccount:
  create: false
  # Defaults to the Service's name with `create`, and otherwise to the namespace's default account.
  name: ""
  annotations: {}

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: false
  prometheusRule: false
  # Labels by which your Prometheus selects them.
  labels: {}
  # A ConfigMap for Grafana's dashboard sidecar. One release is enough: the dashboard shows any cluster.
  dashboard: false

# How long a starting member may wait for a leader, or catch up, before it is restarted. It answers no probe until then.
startupTimeoutSeconds: 3600

# Members keep an index of all keys in memory, and over PostgreSQL the whole state. A CPU limit can cause elections.
resources:
  requests: {cpu: 250m, memory: 256Mi}

# required: each member needs its own node. preferred: members may share one, as on a test cluster.
antiAffinity: required
nodeSelector: {}
tolerations: []
# A constraint without a labelSelector applies to this release's members.
topologySpreadConstraints: []
priorityClassName: ""
podAnnotations: {}
# For the members and the jobs.
podLabels: {}
# Leaves runAsUser, runAsGroup and fsGroup out of podSecurityContext, so that OpenShift can assign them.
openshift: false
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
