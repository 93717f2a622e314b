image:
  # The image of `cargo xtask package`, in your registry.
  repository: quorate
  # Empty: the chart's appVersion.
  tag: ""
  # When the kubelet pulls the image.
  pullPolicy: IfNotPresent
# Secrets for the registry, such as [{name: registry}].
imagePullSecrets: []

# The number of voters. Choose an odd number: 3 survive the loss of one, 5 of two. In a running
# cluster, `member add` or `member remove` comes first (docs/helm/resize.md).
replicas: 3
# What a pod repairs by itself from the other members: `full` also a lost volume, `data` only a
# damaged database, "off" nothing. A change applies at each pod's next start.
autoRepair: full
# With `existing`, pods never bootstrap a new cluster, and an empty pod joins under the ID that was
# added for it (docs/helm/lost-volume.md).
initialClusterState: new
# The --initial-cluster-token. Empty: NAMESPACE-RELEASE. Pods with empty volumes refuse to start
# beside a backup that was written with the same token. Set a new one at the installation to begin
# an empty cluster there, or to restore the same point again (docs/helm/backup.md).
clusterToken: ""
# The --max-learners of all members. It must exceed replica.count. Change it in an upgrade of its
# own (docs/helm/replicas.md).
maxLearners: 1

# The pod that continues alone after the loss of a majority, such as kv-2. Set it only by the steps
# of docs/helm/lost-quorum.md.
survivor: ""
# The pods run no member, so that `etcdutl` can work on their volumes. The cluster is down
# meanwhile (docs/helm/maintenance.md).
maintenance: false
# The image, with its tag, that has written the data. It converts the data for an earlier `image`
# (docs/helm/upgrade.md).
rollbackFrom: ""
# The one revision of the release that may cost the quorum. A refused upgrade names the number.
acceptOutage: 0

storage:
  # The size of each member's volume. A later change needs the steps of docs/helm/resize.md.
  size: 8Gi
  # Empty: the cluster's default class. Fast disks matter more than anything else.
  className: ""

# The resources of a member. Add a memory limit: without one, a member sizes its buffers for the
# whole node.
resources:
  requests:
    cpu: 250m
    memory: 512Mi

# TLS for clients. The certificate names *.RELEASE-peers.NAMESPACE.svc and RELEASE.NAMESPACE.svc.
# With replicas, it also names *.RELEASE-replica-peers.NAMESPACE.svc and
# RELEASE-replica.NAMESPACE.svc.
tls:
  # A secret with tls.crt and tls.key. Empty: no TLS.
  secretName: ""
  # Clients have to show a certificate. The secret then also needs ca.crt.
  clientCertAuth: false

# TLS between members. Without it, only the network policy protects the peer port. Set it at the
# installation, because the scheme is part of each member's URL. The certificate is for servers and
# clients, and names *.RELEASE-peers.NAMESPACE.svc and *.RELEASE-peers.NAMESPACE.svc.cluster.local.
# The second name ends with your cluster's domain: members compare it with the reverse lookup of a
# peer's address. With replicas, it also names *.RELEASE-replica-peers.NAMESPACE.svc and
# *.RELEASE-replica-peers.NAMESPACE.svc.cluster.local.
peerTls:
  # A secret with tls.crt, tls.key and ca.crt. Empty: no TLS.
  secretName: ""

# With a password or a certificate for root, members serve no anonymous call. Both need `peerTls`
# (docs/helm/security.md).
auth:
  # A secret with root's first password. A later change of the secret has no effect.
  passwordSecretName: ""
  # The entry of that secret that has the password.
  passwordKey: password
  # A secret with tls.crt and tls.key for the common name root. It needs `tls.clientCertAuth`.
  certificateSecretName: ""
  # A secret whose entry jwt-token.pem is a private RSA key, with which members sign their tokens.
  tokenSecretName: ""

# Only members may reach the peer port.
networkPolicy: true

# Further flags of the members, such as ["--quota-backend-bytes=8589934592"].
extraArgs: []

# Annotations of the voters' pods.
podAnnotations: {}
# The node selector of the voters' pods.
nodeSelector: {}
# The tolerations of the voters' pods.
tolerations: []
# The affinity of the voters' pods.
affinity: {}
# The priority class of the voters' pods.
priorityClassName: ""
# How voters spread over the nodes' topology.kubernetes.io/zone: `preferred`, `required` or "off".
zoneSpread: preferred

# Members that serve all calls and have no vote, behind the service RELEASE-replica. They inherit
# none of the voters' values for annotations and scheduling.
replica:
  # The number of replicas. `maxLearners` and `member add` come first (docs/helm/replicas.md).
  count: 0
  # The size and className of a replica's volume. Empty: as for the voters.
  storage: {}
  # The resources of a replica. Empty: as for the voters.
  resources: {}
  # Flags that follow the voters' extraArgs, such as ["--zone=asia"].
  extraArgs: []
  # Annotations of the replicas' pods.
  podAnnotations: {}
  # The node selector of the replicas' pods.
  nodeSelector: {}
  # The tolerations of the replicas' pods.
  tolerations: []
  # The affinity of the replicas' pods.
  affinity: {}
  # The priority class of the replicas' pods.
  priorityClassName: ""
  # How replicas spread over zones: `preferred`, `required` or "off".
  zoneSpread: preferred

# Stateless gRPC proxies that hold the connections of many clients, behind the service
# RELEASE-proxy. They inherit none of the members' values for annotations and scheduling.
proxy:
  # The number of proxies: 0, or one more than the clients need.
  replicas: 0
  # A proxy accepts one connection per 96 KiB of its memory limit: about 10,900 per GiB.
  resources:
    requests:
      cpu: 250m
    limits:
      memory: 1Gi
  # Required with `tls`: a secret with tls.crt, tls.key and ca.crt. ca.crt verifies the members, and
  # with `clientCertAuth` the clients. The certificate names RELEASE-proxy.NAMESPACE.svc. With
  # `clientCertAuth` it is also the proxy's client certificate, so members must trust it. It needs
  # no common name.
  tlsSecretName: ""
  # Further flags of `grpc-proxy start`, such as ["--namespace=team/"].
  extraArgs: []
  # Annotations of the proxies' pods.
  podAnnotations: {}
  # The node selector of the proxies' pods.
  nodeSelector: {}
  # The tolerations of the proxies' pods.
  tolerations: []
  # The affinity of the proxies' pods.
  affinity: {}
  # The priority class of the proxies' pods.
  priorityClassName: ""

# Continuous backup: each member copies its changes to the backup storage (docs/helm/backup.md).
backup:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY. Empty: no
  # backup.
  url: ""
  # How often a member uploads its changes. Empty: 10s.
  interval: ""
  # How often a member uploads a snapshot. Empty: 24h.
  snapshotInterval: ""
  # How far back you can restore. Empty: 168h. 0 never deletes.
  retention: ""
  # A secret whose keys become variables: AWS_*, AZURE_*, or GOOGLE_SERVICE_ACCOUNT_KEY with the
  # JSON itself. Restart the pods when it changes.
  credentialsSecretName: ""
  # For workload identity: an existing service account for the members and the job.
  serviceAccountName: ""
  # For workload identity: labels of the members and the job, such as azure.workload.identity/use.
  podLabels: {}
  # A config map whose ca.crt has the CAs that verify the backup storage, instead of public ones.
  caConfigMapName: ""
  # Encryption: a secret whose entry `keys` has one base64 key per line. Keep a copy outside the
  # cluster, because nothing can be restored without it.
  keySecretName: ""
  # Required with file://: an existing ReadWriteMany claim that user 65532 can write. It is mounted
  # at the URL's directory.
  claimName: ""
  # What pods with empty volumes restore: CHAIN@REVISION, or `latest` with one member. A change
  # restarts no pod (docs/helm/backup.md).
  restore: ""
  # How long a member may take to start. It serves no probes while it restores.
  startupSeconds: 3600
  # With `url`, the CronJob RELEASE-verify reads the whole backup, and fails if it is damaged, stale
  # or incomplete. It inherits none of the members' values for annotations and scheduling.
  verify:
    # Whether the CronJob exists.
    enabled: true
    # When the job runs.
    schedule: "17 3 * * *"
    # How long the job may take.
    timeoutSeconds: 43200
    # Further flags of `backup verify`, such as --max-gap=5m: each crash of a single member leaves a
    # gap.
    extraArgs: []
    # The job's resources. It also needs about 100 bytes of ephemeral storage per record.
    resources:
      requests:
        cpu: 100m
        memory: 256Mi
    # Annotations of the job's pod.
    podAnnotations: {}
    # The node selector of the job's pod.
    nodeSelector: {}
    # The tolerations of the job's pod.
    tolerations: []
    # The affinity of the job's pod.
    affinity: {}
    # The priority class of the job's pod.
    priorityClassName: ""
