{{- $name := include "quorumq.name" . }}
{{- $scheme := include "quorumq.scheme" . }}
{{- $hasCertificate := eq .Values.tls.clients "required" }}
# Empties and removes the members whose pods the upgrade will delete. It runs before every upgrade
# and rollback, because only the cluster knows its members, and is safe to repeat.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "quorumq.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- include "quorumq.hookSelector" . | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: scale-down
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            # Only the pods that stay.
            - name: QUORUMQ_URL
              value: {{ range $i := until (min 3 .Values.replicas | int) }}{{ if $i }},{{ end }}{{ $scheme }}://{{ $name }}-{{ $i }}.{{ $name }}-nodes.{{ $.Release.Namespace }}.svc:8080{{ end }}
            # The Secrets are optional, because Argo CD also runs this hook before it creates them.
            - name: QUORUMQ_RAFT_SECRET
              valueFrom: { secretKeyRef: { name: {{ include "quorumq.secret" . }}, key: raft-secret, optional: true } }
            {{- if eq $scheme "https" }}
            - { name: QUORUMQ_TLS_CA, value: /etc/quorumq-tls/ca.crt }
            {{- if $hasCertificate }}
            - { name: QUORUMQ_TLS_CERT, value: /etc/quorumq-tls/tls.crt }
            - { name: QUORUMQ_TLS_KEY, value: /etc/quorumq-tls/tls.key }
            {{- end }}
            {{- end }}
          command: ["/bin/sh", "-ec"]
          args:
            - |
              export QUORUMQ_TOKEN={{ include "quorumq.operatorToken" . }}
              unset QUORUMQ_RAFT_SECRET
              if ! members=$(quorumq member list); then
                # A cluster that does not respond must not block an upgrade that deletes no pod.
                if getent hosts {{ $name }}-{{ int .Values.replicas }}.{{ $name }}-nodes; then exit 1; fi
                exit 0
              fi
              surplus=$(printf '%s\n' $members | sort -u | awk '/^{{ $name }}-[0-9]+$/ && substr($0, {{ add (len $name) 2 }}) + 0 >= {{ int .Values.replicas }}')
              # The first pass marks all of them, so that no shard moves to a pod that is about to go.
              for flag in --no-wait --wait=24h; do
                # Exit code 4: the node is no longer a member.
                for node in $surplus; do quorumq member remove "$node" --yes{{ if .Values.forceScaleDown }} --force{{ end }} $flag || [ $? = 4 ]; done
              done
          resources:
            requests: { cpu: 50m, memory: 128Mi }
            limits: { memory: 256Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      {{- if eq $scheme "https" }}
          volumeMounts:
            - { name: tls, mountPath: /etc/quorumq-tls, readOnly: true }
      volumes:
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName | quote }}
            optional: true
            defaultMode: 0400
            {{- if not $hasCertificate }}
            items: [{ key: ca.crt, path: ca.crt }]
            {{- end }}
      {{- end }}
