# Three nodes in three zones. Needs Kubernetes 1.35, two secrets and the CA: see docs/operate/deploy.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: anchorhold
labels:
  - pairs: { app.kubernetes.io/name: anchorhold }
    includeSelectors: true
resources: [statefulset.yaml, services.yaml, disruption-budget.yaml]
configMapGenerator:
  - name: anchorhold
    files: [anchorhold.toml]
