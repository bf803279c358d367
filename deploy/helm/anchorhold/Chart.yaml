apiVersion: v2
name: anchorhold
description: A distributed store for spatial anchors. Needs Kubernetes 1.35 and machines in three zones.
# It copies a machine's zone to its pods from this version on.
kubeVersion: ">=1.35.0-0"
# Both are the version in Cargo.toml.
version: 0.9.0
appVersion: 0.9.0
