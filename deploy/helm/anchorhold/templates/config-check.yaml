{{- /* Tools that only render the chart would run the hook before a first install too. */ -}}
{{- if .Release.IsUpgrade }}
{{- $name := include "anchorhold.name" . }}
{{- $host := include "anchorhold.podHosts" . | replace "*" (printf "%s-0" $name) -}}
# All nodes share one config map, so after a wrong setting none could restart.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  namespace: {{ quote .Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ $name }}-check }
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      # The sidecar of a service mesh would keep the job from ending.
      labels: {{- merge (dict "app.kubernetes.io/name" (printf "%s-check" $name) "sidecar.istio.io/inject" "false") .Values.podLabels | toYaml | nindent 8 }}
      # The config map still has the old settings.
      annotations: {{- merge (dict "anchorhold.toml" .Values.config "linkerd.io/inject" "disabled") .Values.podAnnotations | toJson | nindent 8 }}
    spec:
      {{- /* A rule that keeps the nodes apart could leave no machine for this pod. */}}
      {{- $values := set (omit .Values "affinity") "affinity" (pick (.Values.affinity | default dict) "nodeAffinity") }}
      {{- include "anchorhold.pod" (dict "Values" $values) | nindent 6 }}
      {{- /* One that the chart creates may not exist yet. */}}
      {{- if and .Values.serviceAccount.name (not .Values.serviceAccount.create) }}
      serviceAccountName: {{ quote .Values.serviceAccount.name }}
      {{- end }}
      restartPolicy: Never
      securityContext: {{- include "anchorhold.podSecurityContext" . | nindent 8 }}
      containers:
        - name: check
          {{- include "anchorhold.container" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              # The upgrade itself, or its notes, may create these.
              for file in "$ANCHORHOLD_TLS_CERT_FILE" "$ANCHORHOLD_TLS_CA_FILE" "$ANCHORHOLD_ADMIN_KEY_FILE"; do
                [ -e "$file" ] || { echo "The settings are not checked: $file does not exist yet."; exit 0; }
              done
              mkdir -p "$ANCHORHOLD_DATA_DIR"
              exec anchorhold config check "$ANCHORHOLD_CONFIG"
          env:
            - { name: POD, value: {{ $name }}-0 }
            - { name: NAMESPACE, value: {{ quote .Release.Namespace }} }
            - { name: ANCHORHOLD_CONFIG, value: /etc/anchorhold/config/anchorhold.toml }
            - { name: ANCHORHOLD_DATA_DIR, value: /var/lib/anchorhold/data }
            - { name: ANCHORHOLD_CLIENT_ADDRESS, value: "[::]:6480" }
            - { name: ANCHORHOLD_PEER_ADDRESS, value: "[::]:6481" }
            - { name: ANCHORHOLD_HTTP_ADDRESS, value: "[::]:6482" }
            - { name: ANCHORHOLD_CLIENT_ADVERTISED, value: "{{ $host }}:6480" }
            - { name: ANCHORHOLD_PEER_ADVERTISED, value: "{{ $host }}:6481" }
            - { name: ANCHORHOLD_TLS_CERT_FILE, value: /etc/anchorhold/tls/tls.crt }
            - { name: ANCHORHOLD_TLS_KEY_FILE, value: /etc/anchorhold/tls/tls.key }
            - { name: ANCHORHOLD_TLS_CA_FILE, value: /etc/anchorhold/ca/ca.crt }
            - { name: ANCHORHOLD_ADMIN_KEY_FILE, value: /etc/anchorhold/admin/admin.key }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { cpu: "1", memory: 256Mi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/anchorhold }
            - { name: config, mountPath: /etc/anchorhold/config, readOnly: true }
            - { name: tls, mountPath: /etc/anchorhold/tls, readOnly: true }
            - { name: ca, mountPath: /etc/anchorhold/ca, readOnly: true }
            - { name: admin, mountPath: /etc/anchorhold/admin, readOnly: true }
            - { name: aliked, mountPath: /etc/anchorhold/aliked, readOnly: true }
      volumes:
        - { name: data, emptyDir: {} }
        - name: config
          downwardAPI:
            items:
              - { path: anchorhold.toml, fieldRef: { fieldPath: "metadata.annotations['anchorhold.toml']" } }
        - { name: aliked, configMap: { name: {{ include "anchorhold.alikedConfigMap" . | quote }}, optional: true } }
        - { name: ca, configMap: { name: {{ include "anchorhold.caConfigMap" . | quote }}, optional: true } }
        - { name: tls, secret: { secretName: {{ include "anchorhold.tlsSecret" . | quote }}, defaultMode: 288, optional: true } }
        - { name: admin, secret: { secretName: {{ include "anchorhold.adminSecret" . | quote }}, defaultMode: 288, optional: true } }
{{- end }}
