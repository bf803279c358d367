# Three zones on one machine, with TLS. See docs/operate/deploy.md.
name: anchorhold

x-environment: &environment
  SEED_PEERS: a:6481,b:6481,c:6481
  ANCHORHOLD_DATA_DIR: /var/lib/anchorhold/data
  ANCHORHOLD_CLIENT_ADDRESS: 0.0.0.0:6480
  ANCHORHOLD_PEER_ADDRESS: 0.0.0.0:6481
  ANCHORHOLD_HTTP_ADDRESS: 0.0.0.0:6482
  ANCHORHOLD_TLS_CERT_FILE: /etc/anchorhold/node.crt
  ANCHORHOLD_TLS_KEY_FILE: /etc/anchorhold/node.key
  ANCHORHOLD_TLS_CA_FILE: /etc/anchorhold/ca.crt
  ANCHORHOLD_ADMIN_KEY_FILE: /etc/anchorhold/admin.key
  # To find anchors in other light; see docs/operate/deploy.md.
  # ANCHORHOLD_ALIKED_WEIGHTS: /etc/anchorhold/aliked-t16.pth
  # For commands that run in the container.
  ANCHORHOLD_ENDPOINTS: a:6480,b:6480,c:6480
  ANCHORHOLD_CA_FILE: /etc/anchorhold/ca.crt
  # Imports and restores need temporary files, and the root file system is read-only.
  TMPDIR: /var/lib/anchorhold

x-node: &node
  image: anchorhold
  # `setup` builds it.
  pull_policy: never
  # The nodes share one machine, and by default each would size its cache for all of its memory.
  entrypoint: [anchorhold-node, start, --set=disk.state_cache_bytes_max=67108864]
  depends_on:
    setup: { condition: service_completed_successfully }
  healthcheck:
    test: [CMD, anchorhold-node, ready]
    interval: 5s
    start_period: 60s
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  # Creates the certificates, the admin key and the cluster, once. The CA's key is not kept.
  setup:
    image: anchorhold
    # Built if it is missing, and by `up --build`.
    pull_policy: never
    build: { context: ../.., dockerfile: deploy/docker/Dockerfile }
    entrypoint:
      - sh
      - -ec
      - |
        cd /etc/anchorhold
        [ ! -e admin.key ] || exit 0
        anchorhold cert init --dir . --force
        anchorhold cert issue node --dir . --force --days 3650 --host a,b,c,localhost,127.0.0.1
        rm ca.key
        # Exit code 5: only the secrets were lost.
        anchorhold init compose --data-dir /var/lib/anchorhold/data || [ $$? = 5 ]
        umask 077
        echo "aha_$$(od -An -N32 -tx1 /dev/urandom | tr -d ' \n')" > admin.key.new
        mv admin.key.new admin.key
    volumes: ["data-a:/var/lib/anchorhold", "secrets:/etc/anchorhold"]

  a:
    <<: *node
    environment:
      <<: *environment
      ANCHORHOLD_ZONE: a
      ANCHORHOLD_CLIENT_ADVERTISED: a:6480
      ANCHORHOLD_PEER_ADVERTISED: a:6481
    ports: ["127.0.0.1:6480:6480"]
    volumes: ["data-a:/var/lib/anchorhold", "secrets:/etc/anchorhold:ro"]

  b:
    <<: *node
    environment:
      <<: *environment
      ANCHORHOLD_ZONE: b
      ANCHORHOLD_CLIENT_ADVERTISED: b:6480
      ANCHORHOLD_PEER_ADVERTISED: b:6481
    ports: ["127.0.0.1:6490:6480"]
    volumes: ["data-b:/var/lib/anchorhold", "secrets:/etc/anchorhold:ro"]

  c:
    <<: *node
    environment:
      <<: *environment
      ANCHORHOLD_ZONE: c
      ANCHORHOLD_CLIENT_ADVERTISED: c:6480
      ANCHORHOLD_PEER_ADVERTISED: c:6481
    ports: ["127.0.0.1:6500:6480"]
    volumes: ["data-c:/var/lib/anchorhold", "secrets:/etc/anchorhold:ro"]

  prometheus:
    profiles: [monitoring]
    image: prom/prometheus:v3.5.0
    command: [--config.file=/etc/prometheus/compose.yml, --storage.tsdb.path=/prometheus]
    depends_on:
      setup: { condition: service_completed_successfully }
    ports: ["127.0.0.1:9090:9090"]
    # Its user can read the certificates in `secrets`, but not the keys.
    volumes: ["../prometheus:/etc/prometheus:ro", "secrets:/etc/anchorhold:ro"]

  grafana:
    profiles: [monitoring]
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/anchorhold.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ../grafana/anchorhold.json:/etc/grafana/anchorhold.json:ro
      - ../grafana/datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro

volumes: { data-a: {}, data-b: {}, data-c: {}, secrets: {} }
