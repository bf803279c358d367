# Two nodes in different zones can be a shard's majority, so only one may be evicted at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: anchorhold
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: anchorhold }
