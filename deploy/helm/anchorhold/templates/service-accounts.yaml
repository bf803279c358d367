{{- $accounts := list (list .Values.serviceAccount (include "anchorhold.serviceAccount" .)) }}
{{- if .Values.backup.enabled }}
{{- $accounts = append $accounts (list .Values.backup.serviceAccount (include "anchorhold.backupServiceAccount" .)) }}
{{- end }}
{{- range $accounts }}
{{- if (first .).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ last . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ include "anchorhold.name" $ }} }
  {{- with (first .).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
