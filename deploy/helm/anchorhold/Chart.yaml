apiVersion: v2
name: anchorhold
description: A distributed store for spatial anchors. Needs Kubernetes 1.35 and machines in three zones.
# Both are the version in Cargo.toml.
version: 0.4.0
appVersion: 0.4.0
