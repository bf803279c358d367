{{- $name := include "anchorhold.name" . -}}
# Gives each pod its name in DNS, also before it is ready: it needs its peers to become so.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ $name }} }
spec:
  selector: { app.kubernetes.io/name: {{ $name }} }
  clusterIP: None
  publishNotReadyAddresses: true
  ports:
    - { name: client, port: 6480, targetPort: client }
    - { name: peer, port: 6481, targetPort: peer }
    - { name: http, port: 6482, targetPort: http }
---
# The endpoint for clients: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-client
  namespace: {{ quote .Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ $name }} }
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if ne .Values.service.type "ClusterIP" }}
  type: {{ .Values.service.type }}
  {{- end }}
  selector: { app.kubernetes.io/name: {{ $name }} }
  ports:
    - { name: client, port: 6480, targetPort: client }
