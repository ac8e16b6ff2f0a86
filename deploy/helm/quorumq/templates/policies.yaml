apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorumq.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
spec:
  {{- $hasMargin := and (ge (int .Values.replicas) 3) (ne (toString .Values.replicasPerShard) "1") }}
  # Any two pods may hold the same shard, so this does not grow with the number of pods. A pod counts
  # as unavailable until it has caught up, and with a new volume until its shards have been rebuilt.
  maxUnavailable: {{ kindIs "invalid" .Values.maxUnavailable | ternary (ternary 1 0 $hasMargin) .Values.maxUnavailable }}
  selector:
    matchLabels: {{- include "quorumq.selector" . | nindent 6 }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorumq.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorumq.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only QuorumQ pods may use the node-to-node port.
    - from:
        - podSelector:
            matchLabels: {{- include "quorumq.selector" . | nindent 14 }}
      ports:
        - { port: 7000 }
        - { port: 8080 }
        - { port: 9092 }
    - from:
        - podSelector:
            matchLabels: {{- include "quorumq.hookSelector" . | nindent 14 }}
      ports:
        - { port: 8080 }
    - ports:
        - { port: 8080 }
        - { port: 9092 }
      {{- with .Values.network.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with .Values.network.scrapers }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - { port: 9091 }
    {{- end }}
