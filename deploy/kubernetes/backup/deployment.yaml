apiVersion: apps/v1
kind: Deployment
metadata:
  name: anchorhold-backup
spec:
  # A location needs one follower.
  replicas: 1
  strategy: { type: Recreate }
  template:
    spec:
      automountServiceAccountToken: false
      # They would add ANCHORHOLD_* variables.
      enableServiceLinks: false
      # By default a pod stays on a lost machine for 300 s. A second follower does no harm meanwhile.
      tolerations:
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5 }
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5 }
      securityContext:
        runAsNonRoot: true
        runAsUser: 6480
        runAsGroup: 6480
        fsGroup: 6480
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: follow
          image: anchorhold
          args: [backup, follow, $(BACKUP_LOCATION), --keep=7d, "--metrics-address=0.0.0.0:6483"]
          # BACKUP_LOCATION, ANCHORHOLD_ADMIN_KEY with the role backup, and the bucket's credentials.
          # ANCHORHOLD_WITHOUT_PINNED=true says that the accounts of other, pinned regions have a job of their own.
          envFrom:
            - secretRef: { name: anchorhold-backup }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: ANCHORHOLD_ENDPOINTS, value: "anchorhold-client.$(NAMESPACE).svc.cluster.local:6480" }
            - { name: ANCHORHOLD_CA_FILE, value: /etc/anchorhold/tls/ca.crt }
            # The allocator returns the memory of a full backup at once.
            - { name: MIMALLOC_PURGE_DELAY, value: "0" }
          ports:
            - { name: metrics, containerPort: 6483 }
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: ca, mountPath: /etc/anchorhold/tls, readOnly: true }
            # For a `backup restore` that is run in this pod.
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: ca, configMap: { name: anchorhold-ca } }
        - { name: tmp, emptyDir: {} }
