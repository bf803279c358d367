{{- if .Values.tls.issuer.name }}
{{- $name := include "anchorhold.name" . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ $name }} }
spec:
  secretName: {{ include "anchorhold.tlsSecret" . | quote }}
  issuerRef: { name: {{ quote .Values.tls.issuer.name }}, kind: {{ .Values.tls.issuer.kind }} }
  commonName: {{ $name }}
  dnsNames:
    - {{ include "anchorhold.podHosts" . | quote }}
    - {{ include "anchorhold.clientHost" . | quote }}
    {{- range .Values.tls.extraHosts }}
    - {{ quote . }}
    {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256 }
{{- end }}
