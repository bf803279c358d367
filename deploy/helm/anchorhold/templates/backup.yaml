{{- if .Values.backup.enabled }}
{{- $name := include "anchorhold.name" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  namespace: {{ quote .Release.Namespace }}
  # Not the nodes' label, which their services and their disruption budget select.
  labels: { app.kubernetes.io/name: {{ $name }}-backup }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }}-backup }
  # A location needs one follower.
  replicas: 1
  strategy: { type: Recreate }
  template:
    metadata:
      labels: {{- merge (dict "app.kubernetes.io/name" (printf "%s-backup" $name)) .Values.podLabels | toYaml | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- /* By default a pod stays on a lost machine for 300 s. The first toleration that matches counts. */}}
      {{- $tolerations := list }}
      {{- range list "unreachable" "not-ready" }}
      {{- $tolerations = append $tolerations (dict "key" (printf "node.kubernetes.io/%s" .) "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 5) }}
      {{- end }}
      {{- $values := set (omit .Values "tolerations") "tolerations" (concat $tolerations (.Values.tolerations | default list)) }}
      {{- include "anchorhold.pod" (dict "Values" $values) | nindent 6 }}
      {{- with include "anchorhold.backupServiceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      securityContext: {{- include "anchorhold.podSecurityContext" . | nindent 8 }}
      containers:
        - name: follow
          {{- include "anchorhold.container" . | nindent 10 }}
          args: [backup, follow, $(BACKUP_LOCATION), "--keep={{ .Values.backup.keep }}", "--metrics-address=0.0.0.0:6483"{{ if .Values.backup.withoutPinned }}, --without-pinned{{ end }}]
          # ANCHORHOLD_ADMIN_KEY with the role backup, and the bucket's credentials.
          envFrom:
            - secretRef: { name: {{ include "anchorhold.backupSecret" . | quote }} }
          env:
            - { name: BACKUP_LOCATION, value: {{ quote .Values.backup.location }} }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: ANCHORHOLD_ENDPOINTS, value: "{{ $name }}-client.$(NAMESPACE).svc.{{ .Values.clusterDomain }}:6480" }
            - { name: ANCHORHOLD_CA_FILE, value: /etc/anchorhold/tls/ca.crt }
            # The allocator returns the memory of a full backup at once.
            - { name: MIMALLOC_PURGE_DELAY, value: "0" }
            {{- with .Values.backup.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: metrics, containerPort: 6483 }
          resources: {{- toYaml .Values.backup.resources | nindent 12 }}
          volumeMounts:
            - { name: ca, mountPath: /etc/anchorhold/tls, readOnly: true }
            # For a `backup restore` that is run in this pod.
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: ca, configMap: { name: {{ include "anchorhold.caConfigMap" . | quote }} } }
        - { name: tmp, emptyDir: {} }
{{- end }}
