{{- $count := int .Values.replicas }}
{{- if or (lt $count 1) (gt $count 128) }}{{ fail "replicas: must be 1 to 128" }}{{ end }}
{{- if not (has (toString .Values.replicasPerShard) (list "1" "3" "5" "all")) }}{{ fail "replicasPerShard: must be 1, 3, 5 or all" }}{{ end }}
# The list of pods is not part of the pod template, so scaling replaces no running pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorumq.name" . }}-peers
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
data:
  RAFT_PEERS: {{ include "quorumq.nodes" (list . "" ":7000") }}
  # These addresses are advertised to clients, including those in other namespaces.
  RAFT_PEER_HTTP_ADDRS: {{ include "quorumq.nodes" (list . (printf "%s://" (include "quorumq.scheme" .)) (printf ".%s.svc:8080" .Release.Namespace)) }}
  RAFT_PEER_GRPC_ADDRS: {{ include "quorumq.nodes" (list . "" (printf ".%s.svc:9092" .Release.Namespace)) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorumq.name" . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "quorumq.name" . }}-nodes
  replicas: {{ $count }}
  # Start all pods at once, because the bootstrap node waits for the others.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "quorumq.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorumq.labels" . | nindent 8 }}
      annotations:
        # Nodes read the tokens at startup, so changing them must replace the pods.
        checksum/tokens: {{ toYaml .Values.tokens | sha256sum | quote }}
    spec:
      automountServiceAccountToken: false
      # Otherwise each pod would get a QUORUMQ_* variable for every service port.
      enableServiceLinks: false
      # Longer than the node's 30 s graceful shutdown.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          {{- if .Values.shareMachines }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector:
                  matchLabels: {{- include "quorumq.selector" . | nindent 20 }}
                topologyKey: kubernetes.io/hostname
          {{- else }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: {{- include "quorumq.selector" . | nindent 18 }}
              topologyKey: kubernetes.io/hostname
          {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "quorumq.selector" . | nindent 14 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: quorumq
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          ports:
            - { name: http, containerPort: 8080 }
            - { name: grpc, containerPort: 9092 }
            - { name: metrics, containerPort: 9091 }
            - { name: raft, containerPort: 7000 }
          envFrom:
            - configMapRef: { name: {{ include "quorumq.name" . }}-peers }
          env:
            - name: RAFT_SELF_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: QUORUMQ_RAFT_SECRET
              valueFrom: { secretKeyRef: { name: {{ include "quorumq.secret" . }}, key: raft-secret } }
            {{- if not (hasKey (.Values.env | default dict) "QUORUMQ_ZONE") }}
            # Empty unless Kubernetes copies the machine's topology labels to its pods.
            - name: QUORUMQ_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- $settings := include "quorumq.settings" . | fromYaml }}
            {{- range $name, $value := .Values.env }}
            {{- if has $name (list "RAFT_SELF_ID" "QUORUMQ_RAFT_SECRET" "QUORUMQ_STORAGE_NUM_SHARDS" "QUORUMQ_AUTH_OPERATOR_TOKEN") }}
            {{- fail (printf "env.%s: the chart sets this variable; see values.yaml" $name) }}
            {{- end }}
            {{- if not (kindIs "invalid" $value) }}{{ $_ := set $settings $name $value }}{{ end }}
            {{- end }}
            {{- range $name, $value := $settings }}
            {{- /* Without toJson, Helm writes 2592000 as 2.592e+06. */}}
            - { name: {{ $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
          # Pod 0 bootstraps the cluster. The setting has no effect once the cluster exists.
          command: ["/bin/sh", "-c"]
          args:
            - |
              case "$RAFT_SELF_ID" in *-0) export RAFT_BOOTSTRAP=true ;; esac
              export QUORUMQ_AUTH_OPERATOR_TOKEN={{ include "quorumq.operatorToken" . }}
              exec node --enable-source-maps --max-semi-space-size=64 --v8-pool-size=0 dist/main.cjs serve
          # The probes also respond in plaintext when TLS is enabled, because the kubelet cannot
          # present a client certificate. A busy node may respond slowly, so restart it only after a
          # minute of failures.
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          # Allows time to verify a large store.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          lifecycle:
            preStop:
              # Gives clients time to notice that the pod will stop. On SIGTERM the node transfers its
              # leadership.
              exec: { command: ["/bin/sleep", "3"] }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            {{- if not .Values.insecure }}
            - { name: tokens, mountPath: /etc/quorumq, readOnly: true }
            {{- end }}
            {{- if .Values.tls.secretName }}
            - { name: tls, mountPath: /etc/quorumq-tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- if not .Values.insecure }}
        - name: tokens
          secret:
            secretName: {{ include "quorumq.secret" . }}
            defaultMode: 0400
            items: [{ key: tokens.yaml, path: tokens.yaml }]
        {{- end }}
        {{- with .Values.tls.secretName }}
        - name: tls
          secret: { secretName: {{ . | quote }}, defaultMode: 0400 }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
