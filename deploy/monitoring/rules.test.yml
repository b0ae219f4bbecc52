# Tests of the alerts in rules.yml: `promtool test rules rules.test.yml`.
#
# Prometheus keeps the series ALERTS of each alert. So each test lists exactly those that fire, and fails if another
# does. Beside a cluster or node in trouble, each has one that is close to it, which must not alert.

rule_files:
  - rules.yml

evaluation_interval: 1m

tests:
  - name: nothing fires in normal work, such as restarts of three nodes, one after the other, with an election each
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x10 0x3 1x60" }
      - { series: 'up{job="kvdb", instance="b"}', values: "1x15 0x3 1x55" }
      - { series: 'up{job="kvdb", instance="c"}', values: "1x20 0x3 1x50" }
      # A node that was down reads its log and catches up before it is ready.
      - { series: 'kvdb_node_ready{job="kvdb", instance="a"}', values: "1x10 stale _x2 0x5 1x55" }
      - { series: 'kvdb_node_ready{job="kvdb", instance="b"}', values: "1x15 stale _x2 0x5 1x50" }
      - { series: 'kvdb_node_ready{job="kvdb", instance="c"}', values: "1x20 stale _x2 0x5 1x45" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb", instance="a"}', values: "1x10 stale _x2 0x1 1x59" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb", instance="b"}', values: "1x10 0 1x3 stale _x2 0x1 1x54" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb", instance="c"}', values: "1x10 0 1x8 stale _x2 0x1 1x50" }
      - { series: 'process_start_time_seconds{job="kvdb", instance="a"}', values: "100x10 stale _x2 900x60" }
      - series: 'kvdb_raft_leader_changes_total{job="kvdb", instance="c"}'
        values: "1x10 2x4 3x4 stale _x2 1x50"
      - { series: 'kvdb_build_info{job="kvdb", instance="a", version="0.1.0"}', values: "1x10" }
      - { series: 'kvdb_build_info{job="kvdb", instance="a", version="0.2.0"}', values: "_x13 1x60" }
      - { series: 'kvdb_build_info{job="kvdb", instance="c", version="0.1.0"}', values: "1x20" }
      - { series: 'kvdb_build_info{job="kvdb", instance="c", version="0.2.0"}', values: "_x23 1x50" }
      - series: 'kvdb_raft_follower_last_heard_seconds{job="kvdb", instance="b", node="1"}'
        values: "0x10 60+60x2 0x3"
      - series: 'kvdb_raft_follower_lag_entries{job="kvdb", instance="b", node="1"}'
        values: "0x10 90000+90000x2 200000 100000 0"
      # In each election, clients send requests again and again: one minute of many 503.
      - { series: 'kvdb_http_requests_total{job="kvdb", route="key", status="200"}', values: "0+6000x80" }
      - series: 'kvdb_http_requests_total{job="kvdb", route="key", status="503"}'
        values: "0x10 3000x5 6000x5 9000x60"
      - { series: 'kvdb_http_requests_total{job="kvdb", route="health", status="503"}', values: "0+60x80" }
      # For a few minutes, a backup has the disk and the processor busy, many clients connect, and a script is wrong.
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="a", le="0.1"}'
        values: "0+100x30 3000x5 3000+100x45"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="a", le="0.25"}'
        values: "0+100x80"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="a", le="+Inf"}'
        values: "0+100x80"
      - series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="key", le="0.25"}'
        values: "0+100x30 3000x3 3000+100x45"
      - { series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="key", le="0.5"}', values: "0+100x80" }
      - { series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="key", le="+Inf"}', values: "0+100x80" }
      - { series: 'kvdb_http_requests_total{job="kvdb", route="script", status="200"}', values: "0+6000x80" }
      - series: 'kvdb_http_requests_total{job="kvdb", route="script", status="500"}'
        values: "0x30 3000x50"
      - series: 'process_resident_memory_bytes{job="kvdb", instance="a"}'
        values: "300000000x30 1500000000x9 300000000x40"
      - { series: 'process_open_fds{job="kvdb", instance="a"}', values: "300x30 900x3 300x40" }
      - { series: 'process_max_fds{job="kvdb", instance="a"}', values: "1000x80" }
      # A follower receives a snapshot, which needs space for a while.
      - { series: 'kvdb_disk_size_bytes{job="kvdb", instance="a"}', values: "1000x80" }
      - { series: 'kvdb_disk_free_bytes{job="kvdb", instance="a"}', values: "400x10 80x10 400x60" }
    promql_expr_test:
      - expr: 'group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[80m]))'
        eval_time: 80m
        exp_samples: []

  - name: clusters without a majority, and nodes that are away
    interval: 1m
    input_series:
      # Two of three are down.
      - { series: 'up{job="kvdb-lost", instance="a"}', values: "1x40" }
      - { series: 'up{job="kvdb-lost", instance="b"}', values: "0x40" }
      - { series: 'up{job="kvdb-lost", instance="c"}', values: "0x40" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb-lost", instance="a"}', values: "0x40" }
      # All are down: only `up` is left.
      - { series: 'up{job="kvdb-dark", instance="a"}', values: "0x40" }
      # One of three is cut off.
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'up{job="kvdb", instance="b"}', values: "1x40" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb", instance="a"}', values: "0x40" }
      - { series: 'kvdb_raft_has_quorum{job="kvdb", instance="b"}', values: "1x40" }
      - { series: 'up{job="another", instance="a"}', values: "0x40" }
    promql_expr_test:
      - expr: 'group by (alertname, job, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbNoQuorum", job="kvdb-lost"}', value: 1 }
          - { labels: '{alertname="KvdbNoQuorum", job="kvdb-dark"}', value: 1 }
          - { labels: '{alertname="KvdbNodeDown", job="kvdb-lost", instance="b"}', value: 1 }
          - { labels: '{alertname="KvdbNodeDown", job="kvdb-lost", instance="c"}', value: 1 }
          - { labels: '{alertname="KvdbNodeDown", job="kvdb-dark", instance="a"}', value: 1 }

  - name: a node that does not become ready, and one that restarts again and again
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'kvdb_node_ready{job="kvdb", instance="a"}', values: "0x40" }
      - { series: 'kvdb_node_ready{job="kvdb", instance="b"}', values: "1x17 0x13" }
      - { series: 'process_start_time_seconds{job="kvdb", instance="c"}', values: "1x10 2x5 3x5 4x5 5x5" }
      - { series: 'process_start_time_seconds{job="kvdb", instance="d"}', values: "1x10 2x5 3x5 4x10" }
    promql_expr_test:
      - expr: 'group by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbNodeNotReady", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbRestarts", instance="c"}', value: 1 }

  - name: no job whose name begins with kvdb
    interval: 1m
    input_series:
      - { series: 'up{job="database", instance="a"}', values: "1x40" }
    promql_expr_test:
      - expr: 'group by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbNoTargets"}', value: 1 }

  - name: members that the leader does not hear from, and followers that stay behind
    interval: 1m
    input_series:
      # Nodes 2 and 3 are silent, and only one node is down.
      - { series: 'up{job="kvdb-cut", instance="a"}', values: "1x40" }
      - { series: 'up{job="kvdb-cut", instance="b"}', values: "1x3 0x4 1x33" }
      - series: 'kvdb_raft_follower_last_heard_seconds{job="kvdb-cut", instance="a", node="2"}'
        values: "0+60x40"
      - series: 'kvdb_raft_follower_lag_entries{job="kvdb-cut", instance="a", node="2"}'
        values: "0+90000x40"
      # Node 2 is silent because it is down.
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'up{job="kvdb", instance="b"}', values: "1x27 0x13" }
      - series: 'kvdb_raft_follower_last_heard_seconds{job="kvdb", instance="a", node="2"}'
        values: "0x27 60+60x12"
      # Node 6 has only just fallen silent.
      - series: 'kvdb_raft_follower_last_heard_seconds{job="kvdb", instance="a", node="6"}'
        values: "0x27 60+60x12"
      # Node 3 is slower than the load, node 4 catches up, node 5 has a few entries under way.
      - series: 'kvdb_raft_follower_lag_entries{job="kvdb", instance="a", node="3"}'
        values: "20000+100x40"
      - series: 'kvdb_raft_follower_lag_entries{job="kvdb", instance="a", node="4"}'
        values: "900000-9000x40"
      - { series: 'kvdb_raft_follower_lag_entries{job="kvdb", instance="a", node="5"}', values: "900x40" }
    promql_expr_test:
      - expr: 'group by (alertname, job, node) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbMemberSilent", job="kvdb-cut", node="2"}', value: 1 }
          - { labels: '{alertname="KvdbFollowerBehind", job="kvdb", node="3"}', value: 1 }

  - name: elections again and again, a wrong clock, and an upgrade that nobody finishes
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x1600" }
      - { series: 'kvdb_raft_leader_changes_total{job="kvdb-stalls", instance="a"}', values: "0x1470 0+1x40" }
      - series: 'kvdb_raft_leader_changes_total{job="kvdb", instance="a"}'
        values: "0x1485 1 2 3 4 5 5x30"
      - { series: 'kvdb_clock_skewed{job="kvdb", instance="a"}', values: "0x1490 1x40" }
      - { series: 'kvdb_clock_skewed{job="kvdb", instance="b"}', values: "0x1497 1x40" }
      - { series: 'kvdb_data_damaged{job="kvdb", instance="a"}', values: "0x1600" }
      - { series: 'kvdb_data_damaged{job="kvdb", instance="c"}', values: "0x1495 1x40" }
      - { series: 'kvdb_health_reason{job="kvdb", instance="a", kind="replicas_differ"}', values: "0x1495 1x40" }
      - { series: 'kvdb_build_info{job="kvdb-old", instance="a", version="0.1.0"}', values: "1x1600" }
      - { series: 'kvdb_build_info{job="kvdb-old", instance="b", version="0.2.0"}', values: "1x1600" }
      - { series: 'kvdb_build_info{job="kvdb", instance="a", version="0.1.0"}', values: "1x1600" }
      - { series: 'kvdb_build_info{job="kvdb", instance="b", version="0.1.0"}', values: "1x300" }
      - { series: 'kvdb_build_info{job="kvdb", instance="b", version="0.2.0"}', values: "_x300 1x1300" }
    promql_expr_test:
      - expr: 'group by (alertname, job, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1500m
        exp_samples:
          - { labels: '{alertname="KvdbElections", job="kvdb-stalls"}', value: 1 }
          - { labels: '{alertname="KvdbClockOff", job="kvdb", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbDataDamaged", job="kvdb", instance="c"}', value: 1 }
          - { labels: '{alertname="KvdbReplicasDiffer", job="kvdb"}', value: 1 }
          - { labels: '{alertname="KvdbMixedVersions", job="kvdb-old"}', value: 1 }

  - name: disks that are full, nearly full and slow
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'kvdb_disk_full{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'kvdb_disk_full{job="kvdb", instance="b"}', values: "0x40" }
      - { series: 'kvdb_disk_size_bytes{job="kvdb", instance="c"}', values: "1000x40" }
      - { series: 'kvdb_disk_free_bytes{job="kvdb", instance="c"}', values: "90x40" }
      - { series: 'kvdb_disk_size_bytes{job="kvdb", instance="d"}', values: "1000x40" }
      - { series: 'kvdb_disk_free_bytes{job="kvdb", instance="d"}', values: "110x40" }
      # On `e`, 2 of 100 syncs take longer than 0.1 s; on `f`, one of 200.
      - { series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="e", le="0.1"}', values: "0+98x40" }
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="e", le="0.25"}'
        values: "0+100x40"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="e", le="+Inf"}'
        values: "0+100x40"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="f", le="0.1"}'
        values: "0+199x40"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="f", le="0.25"}'
        values: "0+200x40"
      - series: 'kvdb_raft_log_sync_seconds_bucket{job="kvdb", instance="f", le="+Inf"}'
        values: "0+200x40"
    promql_expr_test:
      - expr: 'group by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbDiskFull", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbDiskNearlyFull", instance="c"}', value: 1 }
          - { labels: '{alertname="KvdbSlowDisk", instance="e"}', value: 1 }

  - name: a disk that hangs, beside a busy one, one that stalls once, and a full one
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x10" }
      - { series: 'kvdb_disk_stall_seconds{job="kvdb", instance="a"}', values: "0+60x10" }
      - { series: 'kvdb_disk_full{job="kvdb", instance="a"}', values: "0x10" }
      - { series: 'kvdb_disk_stall_seconds{job="kvdb", instance="b"}', values: "2x10" }
      - { series: 'kvdb_disk_stall_seconds{job="kvdb", instance="c"}', values: "0x4 20 0x4" }
      - { series: 'kvdb_disk_stall_seconds{job="kvdb", instance="d"}', values: "0+60x10" }
      - { series: 'kvdb_disk_full{job="kvdb", instance="d"}', values: "1x10" }
    promql_expr_test:
      - expr: 'group by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[10m]))'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvdbDiskStalled", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbDiskFull", instance="d"}', value: 1 }

  - name: voters that are too far apart, and a link that is congested for a few minutes
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x20" }
      - { series: 'kvdb_health_reason{job="kvdb", instance="a", kind="distance"}', values: "0x4 1x5 0x9" }
      - { series: 'kvdb_health_reason{job="kvdb", instance="a", kind="disk_low"}', values: "1x20" }
      - { series: 'kvdb_health_reason{job="kvdb-far", instance="b", kind="distance"}', values: "1x20" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[20m]))'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KvdbRoundTripHigh", job="kvdb-far"}', value: 1 }

  - name: memory, open files, refused connections and certificates
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'process_resident_memory_bytes{job="kvdb", instance="a"}', values: "1200000000x40" }
      - { series: 'process_resident_memory_bytes{job="kvdb", instance="b"}', values: "900000000x40" }
      - { series: 'process_resident_memory_bytes{job="kvdb", instance="c"}', values: "3900000000x40" }
      - { series: 'kvdb_state_memory_limit_bytes{job="kvdb", instance="c"}', values: "3000000000x40" }
      - { series: 'kvdb_state_memory_limit_bytes{job="kvdb", instance="a"}', values: "67108864x40" }
      - { series: 'process_resident_memory_bytes{job="another", instance="a"}', values: "9000000000x40" }
      - { series: 'process_open_fds{job="kvdb", instance="a"}', values: "900x40" }
      - { series: 'process_max_fds{job="kvdb", instance="a"}', values: "1000x40" }
      - { series: 'process_open_fds{job="kvdb", instance="b"}', values: "700x40" }
      - { series: 'process_max_fds{job="kvdb", instance="b"}', values: "1000x40" }
      - { series: 'kvdb_http_accept_errors_total{job="kvdb", instance="a"}', values: "0+1x40" }
      - { series: 'kvdb_http_accept_errors_total{job="kvdb", instance="b"}', values: "0x25 7x15" }
      # The tests' clock begins at 0: a certificate ends after 1, 13 and 15 days.
      - series: 'kvdb_certificate_expiry_timestamp_seconds{job="kvdb", instance="a", port="peers"}'
        values: "86400x90"
      - series: 'kvdb_certificate_expiry_timestamp_seconds{job="kvdb", instance="a", port="clients"}'
        values: "1123200x90"
      - series: 'kvdb_certificate_expiry_timestamp_seconds{job="kvdb", instance="b", port="clients"}'
        values: "1296000x90"
    promql_expr_test:
      - expr: 'group by (alertname, instance, port) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbMemoryHigh", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbOpenFilesHigh", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbConnectionsRefused", instance="a"}', value: 1 }
          - { labels: '{alertname="KvdbCertificateEnds", instance="a", port="peers"}', value: 1 }
      - expr: 'group by (instance, port) (ALERTS{alertname="KvdbCertificateEndsSoon", alertstate="firing"})'
        eval_time: 70m
        exp_samples:
          - { labels: '{instance="a", port="peers"}', value: 1 }
          - { labels: '{instance="a", port="clients"}', value: 1 }

  - name: requests that are turned away, fail or are slow
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      # Of all requests, 2 % get 503; in the other cluster 0.3 %.
      - series: 'kvdb_http_requests_total{job="kvdb-busy", instance="a", route="key", status="200"}'
        values: "0+960x40"
      - series: 'kvdb_http_requests_total{job="kvdb-busy", instance="a", route="key", status="503"}'
        values: "0+40x40"
      - series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="200"}'
        values: "0+1990x40"
      - series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="503"}'
        values: "0+10x40"
      - series: 'kvdb_http_requests_total{job="kvdb", instance="b", route="key", status="500"}'
        values: "1x25 2x15"
      # Of the script calls, 10 % fail; in the other cluster 1 %.
      - series: 'kvdb_http_requests_total{job="kvdb-busy", instance="a", route="script", status="200"}'
        values: "0+900x40"
      - series: 'kvdb_http_requests_total{job="kvdb-busy", instance="a", route="script", status="500"}'
        values: "0+100x40"
      - series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="script", status="200"}'
        values: "0+990x40"
      - series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="script", status="500"}'
        values: "0+10x40"
      # Of the requests for keys, 2 % take longer than 0.25 s; in the other cluster, none does, but scripts do.
      - series: 'kvdb_http_request_seconds_bucket{job="kvdb-busy", route="key", le="0.25"}'
        values: "0+98x40"
      - series: 'kvdb_http_request_seconds_bucket{job="kvdb-busy", route="key", le="0.5"}'
        values: "0+100x40"
      - series: 'kvdb_http_request_seconds_bucket{job="kvdb-busy", route="key", le="+Inf"}'
        values: "0+100x40"
      - { series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="key", le="0.25"}', values: "0+100x40" }
      - { series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="key", le="+Inf"}', values: "0+100x40" }
      - { series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="script", le="0.25"}', values: "0x40" }
      - series: 'kvdb_http_request_seconds_bucket{job="kvdb", route="script", le="+Inf"}'
        values: "0+100x40"
    promql_expr_test:
      - expr: 'group by (alertname, job, instance) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbOverloaded", job="kvdb-busy"}', value: 1 }
          - { labels: '{alertname="KvdbInternalErrors", job="kvdb", instance="b"}', value: 1 }
          - { labels: '{alertname="KvdbScriptsFail", job="kvdb-busy"}', value: 1 }
          - { labels: '{alertname="KvdbSlowRequests", job="kvdb-busy"}', value: 1 }

  - name: failing lines in batches that all return 200
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="scripts", method="POST", status="200"}'
        values: "0+60x30"
      - { series: 'kvdb_http_batch_lines_total{job="kvdb", instance="a", route="script", status="500"}', values: "0+600x30" }
      - { series: 'kvdb_http_batch_lines_total{job="kvdb", instance="a", route="key", status="503"}', values: "0+600x30" }
      - { series: 'kvdb_http_batch_lines_total{job="kvdb", instance="a", route="key", status="500"}', values: "0x27 5x3" }
    promql_expr_test:
      - expr: 'group by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbOverloaded"}', value: 1 }
          - { labels: '{alertname="KvdbInternalErrors"}', value: 1 }
          - { labels: '{alertname="KvdbScriptsFail"}', value: 1 }

  - name: a backup that has stopped, and one that continues while a node is partitioned
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x60" }
      - { series: 'kvdb_backup_age_seconds{job="kvdb-stuck", instance="a"}', values: "0+60x60" }
      - { series: 'kvdb_backup_age_seconds{job="kvdb-stuck", instance="b"}', values: "0+60x60" }
      - { series: 'kvdb_backup_age_seconds{job="kvdb", instance="a"}', values: "0+60x60" }
      - { series: 'kvdb_backup_age_seconds{job="kvdb", instance="b"}', values: "3x20 0+60x25 3x15" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[60m]))'
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="KvdbBackupLate", job="kvdb-stuck"}', value: 1 }

  - name: a verification that fails once, one that is overdue, and a daily one that a partitioned node misses
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x120" }
      - { series: 'kvdb_backup_verify_failed{job="kvdb-corrupt", instance="a"}', values: "0x10 1x59 0x50" }
      - { series: 'kvdb_backup_verify_failed{job="kvdb-corrupt", instance="b"}', values: "0x120" }
      - { series: 'kvdb_backup_verify_failed{job="kvdb", instance="a"}', values: "0x120" }
      - { series: 'kvdb_backup_verify_age_seconds{job="kvdb-stuck", instance="a"}', values: "172000+60x120" }
      - { series: 'kvdb_backup_verify_age_seconds{job="kvdb", instance="a"}', values: "86400+60x100 0+60x20" }
      - { series: 'kvdb_backup_verify_age_seconds{job="kvdb", instance="b"}', values: "172000+60x120" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[120m]))'
        eval_time: 120m
        exp_samples:
          - { labels: '{alertname="KvdbBackupVerifyFailed", job="kvdb-corrupt"}', value: 1 }
          - { labels: '{alertname="KvdbBackupUnverified", job="kvdb-stuck"}', value: 1 }

  - name: a degraded cluster, one that recovers, and one with a node that is down
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x40" }
      - { series: 'kvdb_health_level{job="kvdb", instance="a"}', values: "2x40" }
      - { series: 'kvdb_health_level{job="kvdb", instance="b"}', values: "3x40" }
      - { series: 'kvdb_health_level{job="kvdb-brief", instance="a"}', values: "2x20 0x19" }
      - { series: 'kvdb_health_level{job="kvdb-down", instance="a"}', values: "2x40" }
      - { series: 'up{job="kvdb-down", instance="a"}', values: "1x40" }
      - { series: 'up{job="kvdb-down", instance="b"}', values: "0x40" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[40m]))'
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="KvdbDegraded", job="kvdb"}', value: 1 }
          - { labels: '{alertname="KvdbNodeDown", job="kvdb-down"}', value: 1 }

  - name: a bucket that stays closed while a node restarts, and one that is closed briefly
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x10" }
      - { series: 'kvdb_bucket_closed{job="kvdb", instance="a", bucket="shop"}', values: "1 1 stale _ 1x6" }
      - { series: 'kvdb_bucket_closed{job="kvdb", instance="b", bucket="shop"}', values: "1x10" }
      - { series: 'kvdb_bucket_closed{job="kvdb", instance="a", bucket="brief"}', values: "_ _ 1 1 stale" }
    promql_expr_test:
      - expr: 'count by (alertname, bucket) (count_over_time(ALERTS{alertstate="firing"}[10m]))'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvdbBucketClosed", bucket="shop"}', value: 1 }

  - name: a warning that lasts, one that moves to another node, and a brief one
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x20" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="other_cluster"}', values: "1x20" }
      - { series: 'kvdb_warning{job="kvdb", instance="b", kind="other_cluster"}', values: "0x20" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="lost_entries"}', values: "1x3 0x16" }
      - { series: 'kvdb_warning{job="kvdb", instance="b", kind="lost_entries"}', values: "0x3 1x3 0x12" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="time_ahead"}', values: "0x5 1x2 0x12" }
      - { series: 'kvdb_warning{job="kvdb", instance="b", kind="disk_wait"}', values: "0x5 1x14" }
    promql_expr_test:
      - expr: 'group by (alertname, kind) (count_over_time(ALERTS{alertstate="firing"}[20m]))'
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KvdbWarning", kind="other_cluster"}', value: 1 }
          - { labels: '{alertname="KvdbWarning", kind="lost_entries"}', value: 1 }
          - { labels: '{alertname="KvdbWarning", kind="disk_wait"}', value: 1 }

  - name: jobs that stay failed, paused or late across an election, and ones that recover in time
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x70" }
      # No node leads in minute 10 and in minute 40.
      - { series: 'kvdb_jobs_failed{job="kvdb-failed", instance="a"}', values: "2x9 0x60" }
      - { series: 'kvdb_jobs_failed{job="kvdb-failed", instance="b"}', values: "0x10 2x9 0x49" }
      - { series: 'kvdb_jobs_paused{job="kvdb-paused", instance="a"}', values: "5x39 0x30" }
      - { series: 'kvdb_jobs_paused{job="kvdb-paused", instance="b"}', values: "0x40 5x29" }
      - { series: 'kvdb_job_lag_seconds{job="kvdb-late", instance="a"}', values: "0+30x70" }
      - { series: 'kvdb_job_lag_seconds{job="kvdb-late", instance="b"}', values: "0x70" }
      - { series: 'kvdb_jobs_failed{job="kvdb", instance="a"}', values: "1x10 0x59" }
      - { series: 'kvdb_jobs_paused{job="kvdb", instance="a"}', values: "5x50 0x19" }
      - { series: 'kvdb_job_lag_seconds{job="kvdb", instance="a"}', values: "290x30 900x5 0x33" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[70m]))'
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="KvdbJobsFailed", job="kvdb-failed"}', value: 1 }
          - { labels: '{alertname="KvdbJobsPaused", job="kvdb-paused"}', value: 1 }
          - { labels: '{alertname="KvdbJobsLate", job="kvdb-late"}', value: 1 }

  - name: repeating jobs that keep failing, and one that succeeds after a few retries
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x70" }
      # It fails every ten minutes, on another leader from minute 25.
      - { series: 'kvdb_repeating_job_failures_total{job="kvdb-often", instance="a"}', values: "0x9 1x9 2x50" }
      - { series: 'kvdb_repeating_job_failures_total{job="kvdb-often", instance="b"}', values: "0x29 1x9 2x30" }
      # One occurrence uses up its ten attempts, with pauses that double.
      - series: 'kvdb_repeating_job_failures_total{job="kvdb-nightly", instance="a"}'
        values: "0x9 5 6 7x1 8x3 9x8 10x43"
      - { series: 'kvdb_repeating_job_failures_total{job="kvdb", instance="a"}', values: "0x9 5 6 7x58" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[70m]))'
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="KvdbRepeatingJobFails", job="kvdb-often"}', value: 1 }
          - { labels: '{alertname="KvdbRepeatingJobFails", job="kvdb-nightly"}', value: 1 }

  - name: jobs that stay off on one node, and on another only during a repair
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x70" }
      - { series: 'kvdb_jobs_enabled{job="kvdb", instance="a"}', values: "0x70" }
      - { series: 'kvdb_jobs_enabled{job="kvdb", instance="b"}', values: "0x50 1x19" }
      - { series: 'kvdb_jobs_enabled{job="kvdb", instance="c"}', values: "1x70" }
    promql_expr_test:
      - expr: 'group by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[70m]))'
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="KvdbJobsOff", instance="a"}', value: 1 }

  - name: shedding that pauses and follows the leader, and one burst
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_warning{job="kvdb-busy", instance="a", kind="overload"}', values: "1x3 0 1x2 0x22" }
      - { series: 'kvdb_warning{job="kvdb-busy", instance="b", kind="overload"}', values: "0x8 1x6 0x14" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="overload"}', values: "0x5 1x5 0x18" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbShedding", job="kvdb-busy"}', value: 1 }

  - name: a share that stays exhausted, and one burst
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_http_exhausted_total{job="kvdb", instance="a", resource="bodies"}', values: "0+5x30" }
      - { series: 'kvdb_http_exhausted_total{job="kvdb", instance="a", resource="lists"}', values: "0x5 900x24" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="share_exhausted"}', values: "1x30" }
    promql_expr_test:
      - expr: 'group by (alertname, resource) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbShareExhausted", resource="bodies"}', value: 1 }

  - name: lookups that are slow again and again, and a single one
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="slow_dns"}', values: "1x6 0x2 1 0x2 1 0x15" }
      - { series: 'kvdb_warning{job="kvdb", instance="b", kind="slow_dns"}', values: "0x5 1x1 0x22" }
    promql_expr_test:
      - expr: 'group by (alertname, instance) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbSlowLookups", instance="a"}', value: 1 }

  - name: callers who give up, also beside failing scripts, and workers who stop waiting
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb-late", route="key", status="499"}', values: "0+600x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb-both", route="script", status="200"}', values: "0+540x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb-both", route="script", status="500"}', values: "0+60x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb-both", route="script", status="499"}', values: "0+6000x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb", route="key", status="200"}', values: "0+6000x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb", route="key", status="499"}', values: "0+240x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb", route="lock", status="499"}', values: "0+6000x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb", route="queue", status="499"}', values: "0+6000x30" }
      - { series: 'kvdb_http_requests_total{job="kvdb-idle", route="key", status="499"}', values: "0+6x30" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbRequestsAbandoned", job="kvdb-late"}', value: 1 }
          - { labels: '{alertname="KvdbRequestsAbandoned", job="kvdb-both"}', value: 1 }
          - { labels: '{alertname="KvdbScriptsFail", job="kvdb-both"}', value: 1 }

  - name: a queue without workers beside a busy one, and a trigger that keeps failing beside one that failed once
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_queue_lag_seconds{job="kvdb", instance="a", bucket_number="7"}', values: "0+60x30" }
      - { series: 'kvdb_queue_lag_seconds{job="kvdb", instance="a", bucket_number="8"}', values: "90x30" }
      - { series: 'kvdb_queue_failing_seconds{job="kvdb", instance="a", bucket_number="7"}', values: "0+60x9 stale" }
      - { series: 'kvdb_queue_failing_seconds{job="kvdb", instance="a", bucket_number="8"}', values: "0+60x30" }
      - { series: 'kvdb_warning{job="kvdb", instance="a", kind="trigger_fails"}', values: "1x30" }
      - { series: 'kvdb_warning{job="kvdb-once", instance="a", kind="trigger_fails"}', values: "1 1 0x28" }
    promql_expr_test:
      - expr: 'group by (alertname, job, bucket_number) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbQueueBacklog", job="kvdb", bucket_number="7"}', value: 1 }
          - { labels: '{alertname="KvdbQueueJobFails", job="kvdb", bucket_number="8"}', value: 1 }
          - { labels: '{alertname="KvdbTriggerFails", job="kvdb"}', value: 1 }

  - name: dead letters that stay while a node restarts, and some that are sent back soon
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_queue_dead_letters{job="kvdb", instance="a", bucket_number="7"}', values: "1x10 stale _x2 1x16" }
      - { series: 'kvdb_queue_dead_letters{job="kvdb", instance="b", bucket_number="7"}', values: "1x30" }
      - { series: 'kvdb_queue_dead_letters{job="kvdb", instance="b", bucket_number="8"}', values: "90x12 stale" }
    promql_expr_test:
      - expr: 'count by (alertname, bucket_number) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbDeadLetters", bucket_number="7"}', value: 1 }

  - name: forwarding that keeps failing on one node, and a restart of the target
    interval: 1m
    input_series:
      - { series: 'up{job="kvdb", instance="a"}', values: "1x30" }
      - { series: 'kvdb_moved_failures_total{job="kvdb-cut", instance="a"}', values: "0+1x30" }
      - { series: 'kvdb_moved_failures_total{job="kvdb-cut", instance="b"}', values: "0x30" }
      - { series: 'kvdb_warning{job="kvdb-cut", instance="a", kind="forwarding"}', values: "1x30" }
      - { series: 'kvdb_moved_failures_total{job="kvdb", instance="a"}', values: "0x5 300 600 900x22" }
    promql_expr_test:
      - expr: 'group by (alertname, job) (count_over_time(ALERTS{alertstate="firing"}[30m]))'
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdbForwardingFails", job="kvdb-cut"}', value: 1 }
