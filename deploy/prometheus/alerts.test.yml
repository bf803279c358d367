# Each check lists all the alerts that fire at that time. Series have one value a minute.
rule_files: [alerts.yml]
tests:
  - name: a healthy cluster fires nothing
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_shards_without_quorum{job="anchorhold", instance="a"}'
        values: 0x20
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="a"}'
        values: 0x9 2 0x9
      - series: 'anchorhold_zone_survivable{job="anchorhold", instance="a", region="north", zone="a"}'
        values: 1x20
      - series: 'anchorhold_zone_survivable{job="anchorhold", instance="b", region="north", zone="a"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="a", region="north"}'
        values: 0.8x20
      - series: 'anchorhold_disk_state{job="anchorhold", instance="a"}'
        values: 0x20
      - series: 'anchorhold_node_unfit{job="anchorhold", instance="a", trouble="clock_off"}'
        values: 0x20
      - series: 'anchorhold_scrub_damage_total{job="anchorhold", instance="a", part="log"}'
        values: 0x20
      - series: 'anchorhold_replica_comparisons_total{job="anchorhold", instance="a", result="equal"}'
        values: 1+1x20
      - series: 'anchorhold_tls_certificate_expiry_timestamp_seconds{job="anchorhold", instance="a", certificate="node"}'
        values: 31536000x20
      - series: 'anchorhold_rpc_server_calls_total{job="anchorhold", instance="a", code="NOT_FOUND"}'
        values: 0+100x20
    promql_expr_test:
      - expr: &firing count by (alertname, instance, node_zone, region, zone) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: a zone is lost at 2m, with the catalog's leader, and returns at 13m
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'up{job="anchorhold", instance="b", node_zone="b"}'
        values: 1 1 0x10 1x5
      - series: 'up{job="anchorhold", instance="c", node_zone="c"}'
        values: 1x20
      - series: 'anchorhold_zone_survivable{job="anchorhold", instance="a", region="north", zone="c"}'
        values: NaN NaN 0x10 1x5
      - series: 'anchorhold_zone_survivable{job="anchorhold", instance="c", region="north", zone="c"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdZoneLost", node_zone="b"}' }
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdZoneLost", node_zone="b"}' }
          - { value: 1, labels: '{alertname="AnchorholdNodeDown", instance="b", node_zone="b"}' }
          - { value: 1, labels: '{alertname="AnchorholdZoneLossNotSurvivable", region="north", zone="c"}' }
      - expr: *firing
        eval_time: 14m
        exp_samples: []

  - name: one of a zone's two nodes is no lost zone
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'up{job="anchorhold", instance="a2", node_zone="a"}'
        values: 0x10
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNodeDown", instance="a2", node_zone="a"}' }

  - name: a quorum is lost at 2m and returns at 6m
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_shards_without_quorum{job="anchorhold", instance="a"}'
        values: 0 0 3x3 0x3
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="a"}'
        values: 0 0 3x3 0x3
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdQuorumLost"}' }
          - { value: 1, labels: '{alertname="AnchorholdShardWithoutLeader", instance="a"}' }
      - expr: *firing
        eval_time: 6m
        exp_samples: []

  - name: one burst of elections at 2m, steady transfers, and repeated elections from 21m on
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_elections_total{job="anchorhold", instance="a", cause="transfer"}'
        values: 0+5x60
      - series: 'anchorhold_elections_total{job="anchorhold", instance="a", cause="leader_lost"}'
        values: 0 0 300x18 301+1x19 320x19
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples: []
      - expr: *firing
        eval_time: 38m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdFrequentElections"}' }
      - expr: *firing
        eval_time: 50m
        exp_samples: []

  - name: a pair lags from 3m to 6m, after a spike at 1m
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="a", region="north"}'
        values: 0.8 12 0.8 30+60x3 0.8x3
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="b", region="north"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="c", region="south"}'
        values: 0.8x10
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdPairLagging", region="north"}' }
      - expr: *firing
        eval_time: 7m
        exp_samples: []

  - name: a shard stays without a copy
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_region_shards_without_copy{job="anchorhold", instance="a", region="north"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdShardWithoutCopy", region="north"}' }

  - name: nothing is scraped
    interval: 1m
    input_series:
      - series: 'anchorhold_disk_state{job="anchorhold", instance="a"}'
        values: 0x5
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNoNodeScraped"}' }

  - name: a tenth of the calls fail
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_rpc_server_calls_total{job="anchorhold", instance="a", code="OK"}'
        values: 0+90x20
      - series: 'anchorhold_rpc_server_calls_total{job="anchorhold", instance="a", code="UNAVAILABLE"}'
        values: 0+10x20
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdCallsFailing"}' }

  - name: a disk that fills up fires one alert at a time
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_disk_state{job="anchorhold", instance="a"}'
        values: 1x4 2x4
      - series: 'anchorhold_node_unfit{job="anchorhold", instance="a", trouble="disk_almost_full"}'
        values: 1x9
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDiskAlmostFull", instance="a"}' }
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDiskFull", instance="a"}' }

  - name: a node has a slow disk, a wrong clock, a fenced replica and many connections
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_log_fsync_seconds_total{job="anchorhold", instance="a"}'
        values: 0+20x20
      - series: 'anchorhold_log_fsyncs_total{job="anchorhold", instance="a"}'
        values: 0+100x20
      - series: 'anchorhold_node_unfit{job="anchorhold", instance="a", trouble="clock_off"}'
        values: 1x20
      - series: 'anchorhold_raft_replicas_without_vote{job="anchorhold", instance="a"}'
        values: 1x20
      - series: 'process_open_fds{job="anchorhold", instance="a"}'
        values: 330x20
      - series: 'process_max_fds{job="anchorhold", instance="a"}'
        values: 1024x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDiskSlow", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdNodeUnhealthy", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdReplicaWithoutVote", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdOpenFilesHigh", instance="a"}' }

  - name: one node waits to join, and another has failed to reload
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_waiting_to_join{job="anchorhold", instance="a"}'
        values: 1x5
      - series: 'anchorhold_config_reload_failing{job="anchorhold", instance="b"}'
        values: 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNodeNotJoined", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdConfigReloadFailing", instance="b"}' }

  - name: a certificate has 13 days left, and its replacement is unusable
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_tls_certificate_expiry_timestamp_seconds{job="anchorhold", instance="a", certificate="node"}'
        values: 1123200x5
      - series: 'anchorhold_tls_reload_failing{job="anchorhold", instance="a"}'
        values: 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdCertificateExpiring", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdCertificateReloadFailing", instance="a"}' }

  - name: a certificate of six hours fires only in its last hour
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x400
      - series: 'anchorhold_tls_certificate_expiry_timestamp_seconds{job="anchorhold", instance="a", certificate="node"}'
        values: 21600x400
      - series: 'anchorhold_tls_certificate_renewal_timestamp_seconds{job="anchorhold", instance="a", certificate="node"}'
        values: 14400x400
    promql_expr_test:
      - expr: *firing
        eval_time: 295m
        exp_samples: []
      - expr: *firing
        eval_time: 305m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdCertificateExpiring", instance="a"}' }

  - name: a node that starts with a rebuilt state fires for an hour
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_scrub_damage_total{job="anchorhold", instance="a", part="state"}'
        values: 1x90
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDataDamaged", instance="a"}' }
      - expr: *firing
        eval_time: 70m
        exp_samples: []

  - name: a quota fires from 90 % on, and goes on when the catalog's leader changes
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_account_quota_used_ratio{job="anchorhold", instance="a", account="7", resource="bytes"}'
        values: 0.89x4 0.9x2 stale
      - series: 'anchorhold_account_quota_used_ratio{job="anchorhold", instance="b", account="7", resource="bytes"}'
        values: _x8 0.95 0.5
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdQuotaAlmostUsed"}' }
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdQuotaAlmostUsed"}' }
      - expr: *firing
        eval_time: 9m
        exp_samples: []

  - name: a backup is stale, recovers, fails to prune, and its follower disappears
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_backup_point_age_seconds{job="backup", instance="g", location="healthy"}'
        values: 5x200
      - series: 'anchorhold_backup_point_age_seconds{job="backup", instance="f", location="vault"}'
        values: 9x4 400x9 9x9 stale
      - series: 'anchorhold_backup_failures_total{job="backup", instance="f", task="increment"}'
        values: 0+1x24 stale
      - series: 'anchorhold_backup_failures_total{job="backup", instance="f", task="prune"}'
        values: 0x19 1x4 stale
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdBackupStale"}' }
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdBackupFailing", instance="f"}' }
      - expr: *firing
        eval_time: 100m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdBackupStale"}' }

  - name: damage and the first difference fire for an hour
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_scrub_damage_total{job="anchorhold", instance="a", part="log"}'
        values: 0x4 1x90
      - series: 'anchorhold_replica_comparisons_total{job="anchorhold", instance="a", result="different"}'
        values: _x5 1x90
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDataDamaged", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdReplicasDiffer", instance="a"}' }
      - expr: *firing
        eval_time: 70m
        exp_samples: []

  - name: a node that is cut off is no lost quorum
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="a"}'
        values: 5x10
      - series: 'anchorhold_raft_groups{job="anchorhold", instance="a"}'
        values: 9x10
      - series: 'up{job="anchorhold", instance="b", node_zone="b"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="b"}'
        values: 4x10
      - series: 'anchorhold_raft_groups{job="anchorhold", instance="b"}'
        values: NaN NaN NaN NaN NaN NaN NaN
      - series: 'up{job="anchorhold", instance="c", node_zone="c"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="c"}'
        values: 0x10
      - series: 'anchorhold_shards_without_quorum{job="anchorhold", instance="c"}'
        values: 9x10
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="c"}'
        values: 9x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="a", node_id="n1"}'
        values: 0x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="b", node_id="n2"}'
        values: 0x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="c", node_id="n3"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="a", node_id="n1", peer_id="n3"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="b", node_id="n2", peer_id="n3"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="c", node_id="n3", peer_id="n1"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="c", node_id="n3", peer_id="n2"}'
        values: 1x10
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNodeCutOff", instance="c"}' }

  - name: a cut link is named, and is no shard without a leader
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="a"}'
        values: 3x10
      - series: 'anchorhold_raft_groups{job="anchorhold", instance="a"}'
        values: 9x10
      - series: 'up{job="anchorhold", instance="b", node_zone="b"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="b"}'
        values: 3x10
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="b"}'
        values: 3x10
      - series: 'up{job="anchorhold", instance="c", node_zone="c"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="c"}'
        values: 3x10
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="c"}'
        values: 3x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="a", node_id="n1"}'
        values: 0x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="b", node_id="n2"}'
        values: 0x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="c", node_id="n3"}'
        values: 0x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="b", node_id="n2", peer_id="n3"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="c", node_id="n3", peer_id="n2"}'
        values: 1x10
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdLinkCut", instance="b"}' }
          - { value: 1, labels: '{alertname="AnchorholdLinkCut", instance="c"}' }

  - name: one shard without a quorum fires beside a catalog that has one, and its dead nodes are no cut links
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="a"}'
        values: 8x10
      - series: 'anchorhold_raft_groups{job="anchorhold", instance="a"}'
        values: 9x10
      - series: 'anchorhold_shards_without_quorum{job="anchorhold", instance="a"}'
        values: 1x10
      - series: 'anchorhold_raft_groups_without_leader{job="anchorhold", instance="a"}'
        values: 1x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="a", node_id="n1"}'
        values: 0x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="a", node_id="n1", peer_id="n2"}'
        values: 1x10
      - series: 'anchorhold_peer_unreachable{job="anchorhold", instance="a", node_id="n1", peer_id="n3"}'
        values: 1x10
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdQuorumLost"}' }
          - { value: 1, labels: '{alertname="AnchorholdShardWithoutLeader", instance="a"}' }

  - name: the last node fires for the lost quorum
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_raft_leaders_with_quorum{job="anchorhold", instance="a"}'
        values: 0x10
      - series: 'anchorhold_raft_groups{job="anchorhold", instance="a"}'
        values: NaN NaN NaN NaN NaN NaN NaN
      - series: 'anchorhold_shards_without_quorum{job="anchorhold", instance="a"}'
        values: 9x10
      - series: 'anchorhold_node_isolated{job="anchorhold", instance="a", node_id="n1"}'
        values: 1x10
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdQuorumLost"}' }
          - { value: 1, labels: '{alertname="AnchorholdNodeCutOff", instance="a"}' }

  - name: an old machine runs from 2m to 6m, and another one is refused at once
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_node_duplicates{job="anchorhold", instance="a"}'
        values: 0 0 1x4 0x3
      - series: 'anchorhold_node_duplicates{job="anchorhold", instance="b"}'
        values: 0 0 1 0x7
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNodeDuplicated", instance="a"}' }
      - expr: *firing
        eval_time: 7m
        exp_samples: []

  - name: a purge fails
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x10
      - series: 'anchorhold_purge_failing{job="anchorhold", instance="a"}'
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdPurgeFailing", instance="a"}' }

  - name: the copy's region is lost at 2m, and the serving region reports it
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'up{job="anchorhold", instance="b", node_zone="south"}'
        values: 1 1 0x20
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="b", region="north"}'
        values: 0.8 0.8 stale
      - series: 'anchorhold_region_shards_without_copy{job="anchorhold", instance="b", region="north"}'
        values: 0 0 stale
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="a", region="north"}'
        values: 0.8 0.8 60+60x20
      - series: 'anchorhold_region_shards_without_copy{job="anchorhold", instance="a", region="north"}'
        values: 0 0 4x20
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdZoneLost", node_zone="south"}' }
          - { value: 1, labels: '{alertname="AnchorholdPairLagging", region="north"}' }
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdZoneLost", node_zone="south"}' }
          - { value: 1, labels: '{alertname="AnchorholdNodeDown", instance="b", node_zone="south"}' }
          - { value: 1, labels: '{alertname="AnchorholdPairLagging", region="north"}' }
          - { value: 1, labels: '{alertname="AnchorholdShardWithoutCopy", region="north"}' }

  - name: one node that does not reach the copy is no lagging pair
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="a", region="north"}'
        values: 0.8x20
      - series: 'anchorhold_region_shards_without_copy{job="anchorhold", instance="a", region="north"}'
        values: 0x20
      - series: 'anchorhold_region_sync_lag_seconds{job="anchorhold", instance="b", region="north"}'
        values: 60+60x20
      - series: 'anchorhold_region_shards_without_copy{job="anchorhold", instance="b", region="north"}'
        values: 4x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: []

  - name: one node keeps restarting, and another restarts three times
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'process_start_time_seconds{job="anchorhold", instance="a"}'
        values: 0+60x10
      - series: 'process_start_time_seconds{job="anchorhold", instance="b"}'
        values: 0 60 120 180x7
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdNodeRestarting", instance="a"}' }

  - name: the scheduler stays paused
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_scheduler_paused{job="anchorhold", instance="a"}'
        values: 1x70
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdSchedulerPaused"}' }

  - name: a shard pauses briefly, and from 5m on under changing leaders
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_shards_paused{job="anchorhold", instance="a"}'
        values: 1 1 0 0 0 1 1 1 0x5
      - series: 'anchorhold_shards_paused{job="anchorhold", instance="b"}'
        values: 0x7 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdShardsPaused"}' }

  - name: one disk has 34 % free, and another 36 %
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_disk_free_bytes{job="anchorhold", instance="a"}'
        values: 34x20
      - series: 'anchorhold_disk_used_bytes{job="anchorhold", instance="a"}'
        values: 66x20
      - series: 'anchorhold_disk_free_bytes{job="anchorhold", instance="b"}'
        values: 36x20
      - series: 'anchorhold_disk_used_bytes{job="anchorhold", instance="b"}'
        values: 64x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdDiskSpaceLow", instance="a"}' }

  - name: an issuer is down, and an audit event is lost at 5m
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_oidc_issuers_failing{job="anchorhold", instance="a"}'
        values: 1x10
      - series: 'anchorhold_audit_events_total{job="anchorhold", instance="a", result="lost"}'
        values: 0x4 1x5
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdIssuerKeyFetchFailing", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdAuditEventsLost", instance="a"}' }

  - name: one node repairs its maps, and another does not and is late with its scrub
    interval: 1m
    input_series:
      - series: 'up{job="anchorhold", instance="a", node_zone="a"}'
        values: 1x200
      - series: 'anchorhold_maps_damaged{job="anchorhold", instance="a"}'
        values: 2x15
      - series: 'anchorhold_maps_damaged{job="anchorhold", instance="b"}'
        values: 2 1 0x13
      - series: 'anchorhold_scrub_overdue_seconds{job="anchorhold", instance="a"}'
        values: 60+60x15
      - series: 'anchorhold_scrub_overdue_seconds{job="anchorhold", instance="b"}'
        values: 0x15
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { value: 1, labels: '{alertname="AnchorholdMapsDamaged", instance="a"}' }
          - { value: 1, labels: '{alertname="AnchorholdScrubOverdue", instance="a"}' }
