{{- $name := include "anchorhold.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
  labels: { app.kubernetes.io/name: {{ $name }} }
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  # After a full stop no pod becomes ready without a second one.
  podManagementPolicy: Parallel
  # A node that returns may lead again after 60 s (placement.steady_ms). An update waits for that.
  minReadySeconds: 90
  template:
    metadata:
      labels: {{- merge (dict "app.kubernetes.io/name" $name) .Values.podLabels | toYaml | nindent 8 }}
      # A changed setting changes the template, which restarts the pods. Not a config map with a new
      # name: Helm would delete the old one while the pods that are not yet updated need it.
      annotations: {{- merge (dict "checksum/config" (sha256sum .Values.config)) .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- include "anchorhold.pod" . | nindent 6 }}
      # 90 s for the drain, and the rest for the stop.
      terminationGracePeriodSeconds: 150
      {{- with include "anchorhold.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      securityContext: {{- merge (include "anchorhold.podSecurityContext" . | fromYaml) (dict "fsGroupChangePolicy" "OnRootMismatch") | toYaml | nindent 8 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
      containers:
        - name: anchorhold
          {{- include "anchorhold.container" . | nindent 10 }}
          command: [anchorhold-node, start]
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ANCHORHOLD_REGION
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/region']" } }
            - name: ANCHORHOLD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: DOMAIN
              value: {{ $name }}.$(NAMESPACE).svc.{{ .Values.clusterDomain }}
            - name: SEED_PEERS
              value: {{ $name }}-0.$(DOMAIN):6481,{{ $name }}-1.$(DOMAIN):6481,{{ $name }}-2.$(DOMAIN):6481
            - { name: ANCHORHOLD_CONFIG, value: /etc/anchorhold/config/anchorhold.toml }
            - { name: ANCHORHOLD_DATA_DIR, value: /var/lib/anchorhold/data }
            # Imports and restores need temporary files, and the root file system is read-only.
            - { name: TMPDIR, value: /var/lib/anchorhold }
            - { name: ANCHORHOLD_CLIENT_ADDRESS, value: "[::]:6480" }
            - { name: ANCHORHOLD_PEER_ADDRESS, value: "[::]:6481" }
            - { name: ANCHORHOLD_HTTP_ADDRESS, value: "[::]:6482" }
            - { name: ANCHORHOLD_CLIENT_ADVERTISED, value: "$(POD).$(DOMAIN):6480" }
            - { name: ANCHORHOLD_PEER_ADVERTISED, value: "$(POD).$(DOMAIN):6481" }
            - { name: ANCHORHOLD_TLS_CERT_FILE, value: /etc/anchorhold/tls/tls.crt }
            - { name: ANCHORHOLD_TLS_KEY_FILE, value: /etc/anchorhold/tls/tls.key }
            - { name: ANCHORHOLD_TLS_CA_FILE, value: /etc/anchorhold/ca/ca.crt }
            - { name: ANCHORHOLD_ADMIN_KEY_FILE, value: /etc/anchorhold/admin/admin.key }
            {{- if .Values.aliked.enabled }}
            - { name: ANCHORHOLD_ALIKED_WEIGHTS, value: /etc/anchorhold/aliked/aliked-t16.pth }
            {{- end }}
            # For the drain, and for commands that run in the pod.
            - { name: ANCHORHOLD_ENDPOINTS, value: "$(POD).$(DOMAIN):6480" }
            - { name: ANCHORHOLD_CA_FILE, value: /etc/anchorhold/ca/ca.crt }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: client, containerPort: 6480 }
            - { name: peer, containerPort: 6481 }
            - { name: http, containerPort: 6482 }
          # Not gRPC probes, which do not speak TLS.
          startupProbe:
            httpGet: { scheme: HTTPS, port: http, path: /livez }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 360
          livenessProbe:
            httpGet: { scheme: HTTPS, port: http, path: /livez }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: http, path: /readyz }
            # A node that is cut off says so after 4 s, and gets no clients 6 s later.
            periodSeconds: 2
            timeoutSeconds: 3
          lifecycle:
            preStop:
              exec: { command: [anchorhold-node, drain] }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/anchorhold }
            - { name: config, mountPath: /etc/anchorhold/config, readOnly: true }
            - { name: tls, mountPath: /etc/anchorhold/tls, readOnly: true }
            - { name: ca, mountPath: /etc/anchorhold/ca, readOnly: true }
            - { name: admin, mountPath: /etc/anchorhold/admin, readOnly: true }
            - { name: aliked, mountPath: /etc/anchorhold/aliked, readOnly: true }
      volumes:
        - { name: config, configMap: { name: {{ $name }} } }
        - { name: aliked, configMap: { name: {{ include "anchorhold.alikedConfigMap" . | quote }}, optional: {{ not .Values.aliked.enabled }} } }
        # Not the ca.crt in the secret: that follows the issuer, and a rotation needs both CAs.
        - { name: ca, configMap: { name: {{ include "anchorhold.caConfigMap" . | quote }} } }
        # 288 is 0440.
        - { name: tls, secret: { secretName: {{ include "anchorhold.tlsSecret" . | quote }}, defaultMode: 288 } }
        - { name: admin, secret: { secretName: {{ include "anchorhold.adminSecret" . | quote }}, defaultMode: 288 } }
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: { app.kubernetes.io/name: {{ $name }} }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
