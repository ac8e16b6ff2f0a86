# Settings of the chart. "On Kubernetes" in deploy/GUIDES.md says how to install the chart and change them.

image:
  repository: quorumq
  tag: local
  pullPolicy: IfNotPresent

# Nodes: 1, 3, 5 or 7. A later change also needs `quorumq member add` or `remove`: see deploy/GUIDES.md.
replicas: 3
# Confirms a lower `replicas`: set the same number here once the other members are removed.
shrinkTo: 0

# Parts into which the tasks are split, 1 to 256, each with a leader of its own. Fixed at the first start.
shards: 1

# Who may do what, as the file auth.tokensFile has it (src/api/REFERENCE.md, "Tokens"):
#   - { tokenSha256: 2bb8…, subject: mailer, roles: [producer, worker] }
tokens: []
# A secret of your own with the keys `raft-secret` and `tokens.yaml`, in the place of `tokens`.
# After a change of its tokens, run `kubectl rollout restart` on the StatefulSet.
existingSecret: ""
# What the nodes prove to each other (`openssl rand -hex 32`). "" = `helm install` makes one, and upgrades keep it.
# `helm template` and Argo CD need this value or `existingSecret`.
raftSecret: ""
# Allows every request without a token, for a trial.
insecure: false

# Any other setting, by its name in the environment (`quorumq serve --help`). An entry replaces the chart's own.
env:
  # Tokens and tasks cross the cluster's network in plain text. See "TLS" in deploy/OPERATIONS.md.
  QUORUMQ_TLS: "off"
#  RETENTION_DONE_SECONDS: "3600"

storage:
  # Kubernetes refuses a later change of these two values.
  size: 20Gi
  # "" = the cluster's default. The disk must honour fsync: no network file system.
  class: ""

resources:
  requests: { cpu: "1", memory: 512Mi }
  limits: { memory: 1Gi }

# How long a new pod must be ready before the next one is replaced. A pod is ready once it has caught up.
minReadySeconds: 10

network:
  # Who may use the API; [] = every pod. Entries are peers of a NetworkPolicy.
  clients: []
  # Who may read the metrics, which name tenants and queues.
  scrapers:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }

monitoring:
  # A PodMonitor, for the Prometheus operator. The alerts are in deploy/prometheus/alerts.yaml.
  enabled: false
  labels: {}

# Deployments of workers that grow with their queue, for KEDA. Each needs a token with the role admin for its
# queue, in a secret with the key `token`.
scaling: []
#  - deployment: mail-worker
#    queue: mail
#    tasksPerPod: 100
#    minPods: 1
#    maxPods: 20
#    tokenSecret: mail-worker-scaler

# Lets several pods run on one machine, for a trial on kind or minikube. Such pods are lost together.
shareMachines: false
nodeSelector: {}
tolerations: []
