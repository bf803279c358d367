# Continuous backups of the cluster in the directory above. Needs a secret: see docs/operate/backup.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: anchorhold
# Not the nodes' label, which their services and their disruption budget select.
labels:
  - pairs: { app.kubernetes.io/name: anchorhold-backup }
    includeSelectors: true
resources: [deployment.yaml]
