# Scrapes the nodes of deploy/docker/compose.yaml. For other machines, change the targets.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: anchorhold
    scheme: https
    tls_config: { ca_file: /etc/anchorhold/ca.crt }
    # Not `zone` and `region`, which some metrics have themselves.
    static_configs:
      - { targets: ["a:6482"], labels: { node_region: local, node_zone: a } }
      - { targets: ["b:6482"], labels: { node_region: local, node_zone: b } }
      - { targets: ["c:6482"], labels: { node_region: local, node_zone: c } }
