# Chart values. See src/docs/operations/kubernetes.md for installation and procedures.

image:
  repository: quorumq
  tag: local
  pullPolicy: IfNotPresent

# Number of pods, 1 to 128. Fewer than three tolerate no failure. Change it with `helm upgrade`: new
# pods join by themselves, and a hook empties and removes the others before they are deleted.
replicas: 3

# Number of pods that hold each shard: 1, 3, 5 or all. It applies to a new cluster; change it later
# with `quorumq placement set --replicas`.
replicasPerShard: 3

# Lets a scale-down leave the shards with fewer replicas or zones than they are meant to have.
forceScaleDown: false

# Number of pods that may be evicted at a time. If empty, it is 1 if the shards survive the loss of a
# pod, and otherwise 0.
maxUnavailable:

# Number of shards, 1 to 256, each with its own leader. It cannot be changed after the first start.
# If empty, a new cluster gets 12, and an existing one keeps its number.
shards:

# Tokens, in the format of auth.tokensFile (see src/docs/operations/authentication.md):
#   - { tokenSha256: 2bb8…, subject: mailer, roles: [producer, worker] }
tokens: []
# An existing Secret with the keys `raft-secret` and `tokens.yaml`, used instead of `tokens`. After
# changing its tokens, run `kubectl rollout restart` on the StatefulSet.
existingSecret: ""
# The secret with which nodes authenticate each other (`openssl rand -hex 32`). If empty, `helm
# install` generates one and upgrades preserve it. `helm template` and Argo CD require this value or
# `existingSecret`.
raftSecret: ""
# Allows every request without a token. For trials only.
insecure: false

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. If empty, tokens and tasks cross the cluster
  # network in plaintext. See "TLS" in src/docs/operations/kubernetes.md.
  secretName: ""
  # A cert-manager issuer that creates this Secret, such as { kind: Issuer, name: private-ca }.
  issuerRef: {}
  # Additional DNS names for that certificate.
  extraNames: []
  # `optional` also accepts plaintext, while you convert a running cluster.
  mode: auto
  # Client certificates: ignored, optional or required.
  clients: ignored

# Additional settings as environment variables (see `quorumq serve --help`). They override the
# chart's values.
env: {}
#  QUORUMQ_RETENTION_DONE_SECONDS: "3600"

# Additional volumes, for example with an issuers file or a projected service account token.
extraVolumes: []
extraVolumeMounts: []

storage:
  # Kubernetes does not allow changing these two values later.
  size: 20Gi
  # Empty selects the default class. The disk must honor fsync, so do not use a network file system.
  class: ""

resources:
  requests: { cpu: "1", memory: 512Mi }
  limits: { memory: 1Gi }

# How long a new pod must be ready before the next one is replaced. A pod is ready once it has
# caught up, and with a new volume once its shards have been rebuilt.
minReadySeconds: 10

network:
  # NetworkPolicy peers that may use the API. An empty list allows every pod.
  clients: []
  # Peers that may read the metrics, which contain tenant and queue names.
  scrapers:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }

monitoring:
  # Creates a PodMonitor for the Prometheus Operator. The alerts are in
  # deploy/prometheus/alerts.yaml.
  enabled: false
  labels: {}

# Worker Deployments that KEDA scales by the number of ready and leased tasks. Each needs a token with
# the admin role for its queue, stored in a Secret under the key `token`. If `network.clients` is
# set, it must include KEDA. With `minPods: 0`, an idle or paused queue has no workers. Tasks
# that a limit holds back are counted, so set `maxPods` to what the limit allows.
scaling: []
#  - deployment: mail-worker
#    queue: mail   # or a list, of which the busiest queue decides
#    tasksPerPod: 100
#    minPods: 1
#    maxPods: 20
#    tokenSecret: mail-worker-scaler

# Allows several pods on one machine, for a trial on kind or minikube. Such pods fail together.
shareMachines: false
nodeSelector: {}
tolerations: []
