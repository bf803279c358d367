# Alert rules for Anchorhold. They expect one scrape job for each cluster, with a name that begins
# with `anchorhold`, and the target labels `node_region` and `node_zone`.
# Test them with: promtool test rules alerts.test.yml
groups:
  - name: anchorhold-availability
    rules:
      # A node that is cut off sees no quorum either. So not while each shard is led somewhere.
      - alert: AnchorholdQuorumLost
        expr: |-
          max by (job) (anchorhold_shards_without_quorum) > 0
            unless on (job) sum by (job) (anchorhold_raft_leaders_with_quorum) >= max by (job) (anchorhold_raft_groups)
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "Shards without a quorum, which take no writes: {{ $value }}."
          remedy: >-
            `anchorhold cluster status` names the missing nodes. Restart them on their data directories, or
            restore the network. Do not empty their directories. If they are gone for good,
            `anchorhold cluster recover` shows what can be saved.
          runbook: docs/operate/troubleshooting.md#a-shard-has-no-leader

      - alert: AnchorholdShardWithoutLeader
        expr: |-
          anchorhold_raft_groups_without_leader > 0
            unless on (job) sum by (job) (anchorhold_raft_leaders_with_quorum) >= max by (job) (anchorhold_raft_groups)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has replicas that know no leader."
          remedy: >-
            `anchorhold shard list` shows the shards. Check that their nodes run and reach each other's peer
            ports.
          runbook: docs/operate/troubleshooting.md#a-shard-has-no-leader

      # One lost zone causes one burst, which leaves the window before the alert fires.
      - alert: AnchorholdFrequentElections
        expr: sum by (job) (increase(anchorhold_elections_total{cause!~"transfer|new_shard"}[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Shards have kept losing their leaders for 15 minutes."
          remedy: >-
            The label `cause` of anchorhold_elections_total says why. `anchorhold cluster status` names nodes
            that are unreachable or unhealthy.
          runbook: docs/operate/troubleshooting.md#elections-keep-happening

      - alert: AnchorholdNoNodeScraped
        expr: absent(up{job=~"anchorhold.*"} == 1)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus reaches no node, so the other alerts cannot fire."
          remedy: >-
            Run `anchorhold cluster status`. If the cluster answers, check the scrape job's name, targets and CA
            file.
          runbook: docs/operate/monitoring.md#prometheus

      - alert: AnchorholdZoneLost
        expr: max by (job, node_region, node_zone) (up{job=~"anchorhold.*", node_zone!=""}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No node in zone {{ $labels.node_zone }} answers."
          remedy: >-
            Restart the zone's nodes on their data directories, or restore its network. Until then restart no
            other node.
          runbook: docs/operate/operations.md#when-a-node-or-zone-fails

      - alert: AnchorholdNodeDown
        expr: up{job=~"anchorhold.*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          remedy: >-
            Read the end of its log and start it again. If its disk is lost, start it on an empty one with
            `--join`.
          runbook: docs/operate/operations.md#add-replace-and-remove-nodes

      # A move to TLS takes three restarts.
      - alert: AnchorholdNodeRestarting
        expr: changes(process_start_time_seconds{job=~"anchorhold.*"}[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes."
          remedy: >-
            Read the end of its log from before a restart. If that names no cause, check its memory limit and
            its liveness probe.
          runbook: docs/operate/troubleshooting.md#a-node-exits-with-code-70

      # An old machine that its peers refuse exits within seconds, before this fires.
      - alert: AnchorholdNodeDuplicated
        expr: anchorhold_node_duplicates > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} also runs on another machine, and writes to one do not reach the other."
          remedy: >-
            `anchorhold cluster status` names the other address. Find out which side has your latest writes,
            and stop the other one. Keep its data directories until you are sure.
          runbook: docs/operate/troubleshooting.md#a-cluster-runs-twice

      - alert: AnchorholdNodeCutOff
        expr: anchorhold_node_isolated > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum of any shard, and is not ready."
          remedy: >-
            If the other nodes run, check its network and its certificate. Do not run `cluster recover` while
            `anchorhold cluster status` at another node shows no lost quorum.
          runbook: docs/operate/troubleshooting.md#a-node-is-not-ready

      # Both ends are scraped, and reach other nodes.
      - alert: AnchorholdLinkCut
        expr: |-
          anchorhold_peer_unreachable > 0
            and on (job, node_id) anchorhold_node_isolated == 0
            and on (job, peer_id) label_replace(anchorhold_node_isolated == 0, "peer_id", "$1", "node_id", "(.*)")
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.node_id }} does not reach node {{ $labels.peer_id }}, although both run."
          remedy: >-
            Check the network and the firewalls between their peer ports. Until then stop no other node.
          runbook: docs/operate/operations.md#when-a-node-or-zone-fails

      - alert: AnchorholdNodeNotJoined
        expr: anchorhold_waiting_to_join > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} belongs to no cluster, and waits to join one."
          remedy: >-
            Its log says what the `join` addresses answer. For a new cluster, run `anchorhold init` on one
            node.
          runbook: docs/operate/operations.md#add-replace-and-remove-nodes

      - alert: AnchorholdConfigReloadFailing
        expr: anchorhold_config_reload_failing > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed configuration, and would not start with it."
          remedy: >-
            Its log and `anchorhold config check` say why. Correct the file, and reload it again.
          runbook: docs/operate/operations.md#reload-the-configuration

      - alert: AnchorholdZoneLossNotSurvivable
        expr: min by (job, region, zone) (anchorhold_zone_survivable) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The cluster would not survive the loss of zone {{ $labels.zone }} in region {{ $labels.region }}."
          remedy: >-
            `anchorhold cluster headroom` says what is missing. Bring back the nodes that are down, or add nodes
            or disk space in the other zones.
          runbook: docs/operate/operations.md#when-a-node-or-zone-fails

      - alert: AnchorholdSchedulerPaused
        expr: max by (job) (anchorhold_scheduler_paused) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The scheduler has been paused for an hour, and repairs nothing."
          remedy: >-
            Run `anchorhold scheduler resume`.
          runbook: docs/operate/operations.md#inspect-and-steer-the-scheduler

      # Without the instance, which changes with a shard's leader.
      - alert: AnchorholdShardsPaused
        expr: sum by (job) (anchorhold_shards_paused) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Shards that refuse new data until their logs shrink: {{ $value }}."
          remedy: >-
            `anchorhold cluster status` names the shards and their nodes. Check the free space and the speed of
            those disks.
          runbook: docs/operate/troubleshooting.md#a-disk-is-full

      - alert: AnchorholdCallsFailing
        expr: |-
          sum by (job) (rate(anchorhold_rpc_server_calls_total{code=~"UNAVAILABLE|DEADLINE_EXCEEDED|RESOURCE_EXHAUSTED|INTERNAL"}[5m]))
            / sum by (job) (rate(anchorhold_rpc_server_calls_total[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls fail for lack of a leader, time or capacity."
          remedy: >-
            If `anchorhold cluster status` is healthy, the nodes are overloaded or an account is at a limit. Add
            nodes, raise the limit or slow the client.
          runbook: docs/operate/troubleshooting.md#a-client-or-command-fails

  - name: anchorhold-regions
    rules:
      # The best view counts, because a node that is cut off sees no copy.
      - alert: AnchorholdPairLagging
        expr: min by (job, region) (anchorhold_region_sync_lag_seconds >= 0) > 10
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A failover of region {{ $labels.region }} could lose the last {{ $value | humanizeDuration }} of writes."
          remedy: >-
            `anchorhold region status --accounts` shows what lags. Check the link between the regions and the
            disks of the copy. If the serving region is lost, decide on a failover.
          runbook: docs/operate/disaster-recovery.md#a-paired-region-is-lost

      - alert: AnchorholdShardWithoutCopy
        expr: min by (job, region) (anchorhold_region_shards_without_copy >= 0) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Region {{ $labels.region }} has shards without a copy in its pair."
          remedy: >-
            `anchorhold plan explain` says what is in the way. Bring back or add nodes in the pair, or free disk
            space there.
          runbook: docs/operate/regions.md#paired-regions

  - name: anchorhold-nodes
    rules:
      - alert: AnchorholdDiskSpaceLow
        expr: |-
          anchorhold_disk_free_bytes / (anchorhold_disk_free_bytes + anchorhold_disk_used_bytes) < 0.35
            unless anchorhold_disk_state > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the disk space of {{ $labels.instance }} is free."
          remedy: >-
            Enlarge the disk or add nodes. Compactions, purges and repairs need the room.
          runbook: docs/operate/sizing.md#size-a-cluster

      - alert: AnchorholdDiskAlmostFull
        expr: anchorhold_disk_state == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full, and the node leads nothing."
          remedy: >-
            Enlarge the disk, remove other files from it, or add nodes.
          runbook: docs/operate/troubleshooting.md#a-disk-is-full

      - alert: AnchorholdDiskFull
        expr: anchorhold_disk_state == 2
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          remedy: >-
            Enlarge the disk. `anchorhold node release-ballast NODE` frees room for deletes. Never delete files
            in the data directory.
          runbook: docs/operate/troubleshooting.md#a-disk-is-full

      - alert: AnchorholdDiskSlow
        expr: rate(anchorhold_log_fsync_seconds_total[5m]) / rate(anchorhold_log_fsyncs_total[5m]) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "An fsync on {{ $labels.instance }} takes {{ $value | humanizeDuration }} on average."
          remedy: >-
            Check the kernel log and other users of the disk, or replace it.
          runbook: docs/operate/troubleshooting.md#a-node-leads-nothing

      - alert: AnchorholdNodeUnhealthy
        expr: anchorhold_node_unfit{trouble!~"disk_almost_full|disk_full"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} leads nothing because of {{ $labels.trouble }}."
          remedy: >-
            For clock_off, check its time service. For disk_stalled, check the kernel log and other users of the
            disk. For link_slow, check its network for delay and packet loss. For cpu_starved, check for swapping
            and CPU limits. For stuck, check its disk and the MTU of its network.
          runbook: docs/operate/troubleshooting.md#a-node-leads-nothing

      - alert: AnchorholdOpenFilesHigh
        expr: process_open_fds{job=~"anchorhold.*"} / process_max_fds > 0.3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files; a port refuses connections at a third."
          remedy: >-
            Raise the hard limit (systemd: `LimitNOFILE=`), or find the client that leaks connections.
          runbook: docs/operate/sizing.md#size-a-cluster

      # A short-lived certificate counts only once half of the time for its renewal has passed.
      - alert: AnchorholdCertificateExpiring
        expr: |-
          anchorhold_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
            unless (anchorhold_tls_certificate_renewal_timestamp_seconds
              + anchorhold_tls_certificate_expiry_timestamp_seconds) / 2 > time()
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} is overdue for renewal, or has expired."
          remedy: >-
            Renew it with `anchorhold cert issue NAME --force`, or rotate the CA. The node needs no restart.
          runbook: docs/operate/tls.md#renew-a-certificate

      - alert: AnchorholdCertificateReloadFailing
        expr: anchorhold_tls_reload_failing > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its changed TLS files, and would not start with them."
          remedy: >-
            Its log says why. Give it a readable certificate and the key that matches it.
          runbook: docs/operate/tls.md#renew-a-certificate

  - name: anchorhold-accounts
    rules:
      # Without the instance, which changes with the catalog's leader.
      - alert: AnchorholdQuotaAlmostUsed
        expr: max by (job, account, resource) (anchorhold_account_quota_used_ratio) >= 0.9
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Account {{ $labels.account }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}."
          remedy: >-
            At 100 % its writes that add fail. Ask its owner to delete anchors, or raise the limit with
            `anchorhold account quota set`.
          runbook: docs/operate/quotas.md#when-a-quota-is-used-up

      - alert: AnchorholdIssuerKeyFetchFailing
        expr: anchorhold_oidc_issuers_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the signing keys of an OIDC issuer."
          remedy: >-
            `anchorhold cluster status` names the issuer and the error. Until it is fixed, the node learns of no
            new or withdrawn key.
          runbook: docs/operate/security.md#while-the-issuer-is-down

      - alert: AnchorholdAuditEventsLost
        expr: increase(anchorhold_audit_events_total{result="lost"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has lost audit events in the last hour."
          remedy: >-
            Check that the audit log's file can be written, and that its disk has room and keeps up.
          runbook: docs/operate/security.md#audit-log

  - name: anchorhold-backup
    rules:
      # The second half fires for a day after a follower was last scraped.
      - alert: AnchorholdBackupStale
        expr: |-
          min by (job, location) (anchorhold_backup_point_age_seconds) > 300
            or (
              max by (job, location) (last_over_time(anchorhold_backup_point_age_seconds[1d]))
                unless max by (job, location) (anchorhold_backup_point_age_seconds)
            )
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "An account has no recent backup in {{ $labels.location }}, or `backup follow` does not run."
          remedy: >-
            `anchorhold backup status LOCATION` names the accounts, and the log of `backup follow` the cause.
          runbook: docs/operate/backup.md#monitor

      - alert: AnchorholdBackupFailing
        expr: increase(anchorhold_backup_failures_total{task!="increment"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The task {{ $labels.task }} of {{ $labels.job }} has failed in the last hour."
          remedy: >-
            Read the log of `backup follow`. If it names a damaged file, run `anchorhold backup verify`.
          runbook: docs/operate/backup.md#monitor

  - name: anchorhold-data
    rules:
      # A node that rebuilds its state at the start may be a new series, which begins at 1.
      - alert: AnchorholdDataDamaged
        expr: |-
          increase(anchorhold_scrub_damage_total[1h]) > 0
            or (anchorhold_scrub_damage_total > 0 unless anchorhold_scrub_damage_total offset 1h)
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} returned damaged data in its {{ $labels.part }}."
          remedy: >-
            The node repairs its data from other replicas. Replace the disk.
          runbook: docs/operate/troubleshooting.md#data-is-damaged

      # Not increase(), which misses the first difference: the series begins at 1.
      - alert: AnchorholdReplicasDiffer
        expr: |-
          anchorhold_replica_comparisons_total{result="different"}
            unless anchorhold_replica_comparisons_total{result="different"}
              == anchorhold_replica_comparisons_total{result="different"} offset 1h
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found a shard whose replicas differ."
          remedy: >-
            Its log names the shard, and `anchorhold shard compare SHARD` the node that disagrees. Stop that
            node, keep its directory for a bug report, and replace it.
          runbook: docs/operate/troubleshooting.md#data-is-damaged

      - alert: AnchorholdMapsDamaged
        expr: anchorhold_maps_damaged > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has feature maps that are damaged or missing, and not repaired: {{ $value }}."
          remedy: >-
            Check that the other replicas run. If none has an intact copy, run `anchorhold backup restore
            --maps-only`.
          runbook: docs/operate/troubleshooting.md#data-is-damaged

      - alert: AnchorholdScrubOverdue
        expr: anchorhold_scrub_overdue_seconds > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The scrub of {{ $labels.instance }} is {{ $value | humanizeDuration }} overdue, so damage may go unnoticed."
          remedy: >-
            Check the disk's speed, the scrub's settings, and whether the node keeps restarting.
          runbook: docs/operate/troubleshooting.md#data-is-damaged

      - alert: AnchorholdPurgeFailing
        expr: anchorhold_purge_failing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Deleted data stays on the disk of {{ $labels.instance }}, because its purge fails."
          remedy: >-
            `anchorhold cluster status` says why, and how much space is missing. The node tries again when it is
            there.
          runbook: docs/operate/troubleshooting.md#a-disk-is-full

      - alert: AnchorholdReplicaWithoutVote
        expr: anchorhold_raft_replicas_without_vote > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has replicas that lost log entries and have not recovered."
          remedy: >-
            `anchorhold cluster status` names the shards; they need a quorum to recover. If it happens again,
            replace the disk.
          runbook: docs/operate/troubleshooting.md#a-replica-is-lost-or-has-no-vote
