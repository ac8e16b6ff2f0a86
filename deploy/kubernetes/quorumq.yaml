# Three QuorumQ nodes as a StatefulSet. Create the secret first:
#
#   kubectl create namespace quorumq
#   kubectl -n quorumq create secret generic quorumq \
#     --from-literal=raft-secret="$(openssl rand -hex 32)" --from-file=tokens.yaml
#   kubectl -n quorumq apply -f deploy/kubernetes/
#
# The chart in deploy/helm/ is configurable, and can scale. Pod quorumq-0 bootstraps the cluster once
# all three pods are up. Clients inside the Kubernetes cluster use the service `quorumq`, and every
# node forwards requests to the leader (routing: forward).
apiVersion: v1
kind: Service
metadata:
  name: quorumq-nodes
  labels: { app.kubernetes.io/name: quorumq }
spec:
  # Each pod has its own DNS name, which must resolve before the pod is ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: quorumq }
  ports:
    - { name: raft, port: 7000 }
    - { name: http, port: 8080 }
    - { name: grpc, port: 9092 }
---
apiVersion: v1
kind: Service
metadata:
  name: quorumq
  labels: { app.kubernetes.io/name: quorumq }
spec:
  selector: { app.kubernetes.io/name: quorumq }
  ports:
    - { name: http, port: 8080 }
    - { name: grpc, port: 9092, appProtocol: kubernetes.io/h2c }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorumq
spec:
  # Two of the three nodes must stay up.
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: quorumq }
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorumq
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: quorumq }
  policyTypes: [Ingress]
  ingress:
    # Only QuorumQ pods may use the node-to-node port.
    - from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: quorumq }
      ports:
        - { port: 7000 }
    - ports:
        - { port: 8080 }
        - { port: 9092 }
    # Metrics contain tenant and queue names, so only the Prometheus namespace may read them.
    - from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: monitoring }
      ports:
        - { port: 9091 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorumq
  labels: { app.kubernetes.io/name: quorumq }
spec:
  serviceName: quorumq-nodes
  replicas: 3
  # Start all pods at once, because the bootstrap node waits for the others.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # An upgrade proceeds to the next pod after this time. A pod is ready once it has caught up.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: quorumq }
  template:
    metadata:
      labels: { app.kubernetes.io/name: quorumq }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9091"
    spec:
      automountServiceAccountToken: false
      # Otherwise each pod would get a QUORUMQ_* variable for every port of the services above.
      enableServiceLinks: false
      # Longer than the node's 30 s graceful shutdown.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: { app.kubernetes.io/name: quorumq }
              topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: quorumq }
      containers:
        - name: quorumq
          image: quorumq:local
          ports:
            - { name: http, containerPort: 8080 }
            - { name: grpc, containerPort: 9092 }
            - { name: metrics, containerPort: 9091 }
            - { name: raft, containerPort: 7000 }
          env:
            - name: RAFT_SELF_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: HOST, value: "::" }
            # Tokens and tasks cross the cluster network in plaintext. For TLS, mount certificates
            # (from cert-manager, for example), replace this variable with QUORUMQ_TLS_CERT, _KEY and
            # _CA, and use https:// in RAFT_PEER_HTTP_ADDRS. The chart does this for you.
            - { name: QUORUMQ_TLS, value: "off" }
            - { name: PRODUCER_STREAM_ADDR, value: ":9092" }
            - { name: METRICS_ADDR, value: ":9091" }
            - { name: RAFT_ENABLED, value: "true" }
            - { name: RAFT_BIND_ADDR, value: ":7000" }
            - name: RAFT_PEERS
              value: quorumq-0=quorumq-0.quorumq-nodes:7000,quorumq-1=quorumq-1.quorumq-nodes:7000,quorumq-2=quorumq-2.quorumq-nodes:7000
            # These addresses are advertised to clients, including those in other namespaces.
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: RAFT_PEER_HTTP_ADDRS
              value: quorumq-0=http://quorumq-0.quorumq-nodes.$(NAMESPACE).svc:8080,quorumq-1=http://quorumq-1.quorumq-nodes.$(NAMESPACE).svc:8080,quorumq-2=http://quorumq-2.quorumq-nodes.$(NAMESPACE).svc:8080
            - name: RAFT_PEER_GRPC_ADDRS
              value: quorumq-0=quorumq-0.quorumq-nodes.$(NAMESPACE).svc:9092,quorumq-1=quorumq-1.quorumq-nodes.$(NAMESPACE).svc:9092,quorumq-2=quorumq-2.quorumq-nodes.$(NAMESPACE).svc:9092
            - name: QUORUMQ_RAFT_SECRET
              valueFrom: { secretKeyRef: { name: quorumq, key: raft-secret } }
            - { name: AUTH_TOKENS_FILE, value: /etc/quorumq/tokens.yaml }
            # Enough shards to spread over more pods later. An existing cluster keeps its number.
            - { name: QUORUMQ_STORAGE_INITIAL_SHARDS, value: "12" }
            - { name: QUORUMQ_REPLICAS, value: "3" }
            # Empty unless Kubernetes copies the machine's topology labels to its pods.
            - name: QUORUMQ_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: QUORUMQ_ROUTING, value: forward }
            # A pod whose volume is lost restores its data from the others.
            - { name: QUORUMQ_REJOIN, value: "true" }
          # Pod 0 bootstraps the cluster. The setting has no effect once the cluster exists.
          command: ["/bin/sh", "-c"]
          args:
            - 'case "$RAFT_SELF_ID" in *-0) export RAFT_BOOTSTRAP=true ;; esac; exec node --enable-source-maps --max-semi-space-size=64 --v8-pool-size=0 dist/main.cjs serve'
          # A busy node may respond slowly, so restart it only after a minute of failures.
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
          resources:
            requests: { cpu: "1", memory: 512Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: tokens, mountPath: /etc/quorumq, readOnly: true }
      volumes:
        - name: tmp
          emptyDir: {}
        - name: tokens
          secret:
            secretName: quorumq
            defaultMode: 0400
            items: [{ key: tokens.yaml, path: tokens.yaml }]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
