# Scrapes the pods of deploy/kubernetes. Prometheus needs the cluster's ca.crt, and the right to
# list and watch pods in their namespace.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: anchorhold
    scheme: https
    tls_config:
      ca_file: /etc/anchorhold/ca.crt
      # Pods are scraped by address, and all have one certificate.
      server_name: anchorhold-client.anchorhold.svc.cluster.local
    kubernetes_sd_configs:
      - role: pod
        namespaces: { names: [anchorhold] }
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: anchorhold;http
        action: keep
      - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
      - { source_labels: [__meta_kubernetes_pod_label_topology_kubernetes_io_region], target_label: node_region }
      - { source_labels: [__meta_kubernetes_pod_label_topology_kubernetes_io_zone], target_label: node_zone }
  # Its name does not begin with `anchorhold`: the alerts would take it for a node.
  - job_name: backup-anchorhold
    kubernetes_sd_configs:
      - role: pod
        namespaces: { names: [anchorhold] }
    relabel_configs:
      - source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: anchorhold-backup;metrics
        action: keep
      - { source_labels: [__meta_kubernetes_pod_name], target_label: instance }
