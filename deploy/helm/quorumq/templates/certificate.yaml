{{- if not (has .Values.tls.mode (list "auto" "optional")) }}{{ fail "tls.mode: must be auto or optional; leave tls.secretName empty to disable TLS" }}{{ end }}
{{- with .Values.tls.issuerRef }}
{{- $name := include "quorumq.name" $ }}
{{- $namespace := $.Release.Namespace }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels: {{- include "quorumq.labels" $ | nindent 4 }}
spec:
  secretName: {{ required "tls.secretName: must name the Secret that cert-manager creates" $.Values.tls.secretName | quote }}
  issuerRef: {{- toYaml . | nindent 4 }}
  # A node is a server, and a client of the other nodes.
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - {{ $name }}
    - {{ $name }}.{{ $namespace }}
    - {{ $name }}.{{ $namespace }}.svc
    - {{ $name }}.{{ $namespace }}.svc.cluster.local
    - "*.{{ $name }}-nodes.{{ $namespace }}.svc"
    # Nodes verify each other by name. Spare names let new pods join without a new certificate.
    {{- range until (max 16 $.Values.replicas | int) }}
    - {{ $name }}-{{ . }}
    {{- end }}
    - localhost
    {{- range $.Values.tls.extraNames }}
    - {{ . | quote }}
    {{- end }}
  # For `kubectl exec` and `kubectl port-forward`.
  ipAddresses: [127.0.0.1, "::1"]
{{- end }}
