# Alerts for KVdb. They expect one job for each cluster, whose name begins with `kvdb`, as in prometheus.yml.
#
# severity `critical`: clients are affected, or soon will be: act at once. `warning`: act within a day.
# The annotation `docs` names the page and section that helps. rules.test.yml tests the alerts.
#
# Nothing here fires during elections, rolling restarts or upgrades. So each `for` is longer than those take, and
# rates are over 5 minutes: one burst of errors is forgotten before the alert fires.

groups:
  - name: kvdb-availability
    rules:
      # A cluster none of whose nodes runs has no metrics but `up`.
      - alert: KvdbNoQuorum
        expr: (max by (job) (kvdb_raft_has_quorum) or max by (job) (up{job=~"kvdb.*"})) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} accepts no writes: no majority of its voters is there"
          description: >-
            Start the nodes that are down. If all run, check that they reach each other on the peer port; the log says
            why they do not. If machines are lost for good, replace their nodes as soon as a majority is back.
          docs: guides/monitoring.md#requests-fail

      - alert: KvdbNodeDown
        expr: up{job=~"kvdb.*"} == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Start the node, or read the last line of its log, which says why it stopped. The cluster serves as long as
            a majority of the voters runs. If its disk or machine is lost, replace the node.
          docs: guides/membership.md#replace-a-node

      # A partitioned node sees too much trouble, so the lowest level is true. KvdbNodeDown reports a node that is down.
      - alert: KvdbDegraded
        expr: min by (job) (kvdb_health_level) == 2 unless min by (job) (up{job=~"kvdb.*"}) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is degraded: a voter cannot do its work"
          description: >-
            `kvdb status` shows the reasons, and how many voters may still fail. Run `kvdb cluster can-stop ID` before
            you stop a node.
          docs: guides/monitoring.md#health

      # A cutover takes seconds at most. An in-place restore of a large bucket can take longer, and is an outage too.
      - alert: KvdbBucketClosed
        expr: max by (job, bucket) (kvdb_bucket_closed) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: bucket {{ $labels.bucket }} is closed, and serves no client"
          description: >-
            Unless its move or restore is still running, run `kvdb bucket move BUCKET --to URLS` again to complete the
            move, or with `--abort` to undo it. For a restore, run `kvdb restore --bucket BUCKET --in-place` again with
            the same options. `kvdb status` says which applies, and `kvdb bucket list` shows the bucket's name and state.
          docs: guides/moves.md#interruptions

      - alert: KvdbNodeNotReady
        expr: kvdb_node_ready == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs, but does not become ready"
          description: >-
            The node has not caught up with the cluster, or does not belong to it. The line `waiting to enter a
            cluster` in its log names the reason. If it is receiving a large snapshot, wait.
          docs: reference/logs.md#startup-and-shutdown

      - alert: KvdbRestarts
        expr: changes(process_start_time_seconds{job=~"kvdb.*"}[30m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in half an hour"
          description: >-
            Read the end of the node's log before each start: `this node cannot go on` names the reason. Without such
            a line, look for a crash, or for the system's out-of-memory killer in the kernel's log.
          docs: guides/monitoring.md#node-exit-codes

      # Without targets, none of the other alerts can fire.
      - alert: KvdbNoTargets
        expr: absent(up{job=~"kvdb.*"})
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus reads no KVdb node"
          description: >-
            No scrape job has targets and a name that begins with `kvdb`, which the alerts for KVdb need. Compare the
            configuration with deploy/monitoring/prometheus.yml.
          docs: guides/monitoring.md#alerts

  - name: kvdb-replication
    rules:
      # Only if more members are silent than nodes are down: KvdbNodeDown tells of those.
      - alert: KvdbMemberSilent
        expr: |
          kvdb_raft_follower_last_heard_seconds > 30
            and on (job)
          count by (job) (kvdb_raft_follower_last_heard_seconds > 30) > sum by (job) (1 - up{job=~"kvdb.*"})
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The leader of {{ $labels.job }} does not hear from node {{ $labels.node }}"
          description: >-
            The node runs, but does not answer the leader {{ $labels.instance }}: check the network between their peer
            ports, their certificates and the cluster secret. If Prometheus does not read this node, start it or add
            it to the targets; if it is gone for good, remove it from the cluster.
          docs: guides/monitoring.md#requests-fail

      # A follower that catches up is behind by less and less, and a silent one is not slow.
      - alert: KvdbFollowerBehind
        expr: |
          kvdb_raft_follower_lag_entries > 10000
            and delta(kvdb_raft_follower_lag_entries[10m]) >= 0
            unless kvdb_raft_follower_last_heard_seconds > 30
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            Node {{ $labels.node }} of {{ $labels.job }} is {{ $value | humanize }} entries behind, and does not catch up
          description: >-
            Compare its disk, processor and network with those of the other nodes: it is slower than the load. Beyond
            `--keep-entries` it needs a snapshot, which costs the leader more.
          docs: guides/sizing.md#follower-catch-up

      - alert: KvdbElections
        expr: max by (job) (increase(kvdb_raft_leader_changes_total[30m])) > 8
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has changed its leader {{ $value | humanize }} times in half an hour"
          description: >-
            With each change, writes wait for up to two seconds. The network between the nodes, a disk or a processor
            stalls for longer than `--election-ms`: compare the times in the nodes' logs with the graphs of the disks.
          docs: reference/logs.md#leadership-and-membership

      # The limit depends on --election-ms and applies only to voters, so the nodes evaluate it.
      - alert: KvdbRoundTripHigh
        expr: max by (job) (kvdb_health_reason{kind="distance"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A round trip between voters of {{ $labels.job }} is long enough to cause elections"
          description: >-
            `kvdb status` names the two nodes. Check their link for congestion. If they are that far apart, set
            `--election-ms` on all nodes to the value that it suggests.
          docs: guides/deploy.md#timeouts-between-nodes

      # A node looks names up only when it connects, so the warning can come and go.
      - alert: KvdbSlowLookups
        expr: max_over_time(kvdb_warning{kind="slow_dns"}[5m]) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "DNS lookups on {{ $labels.instance }} fail or take over a second"
          description: >-
            Time `getent hosts NAME` there for a member's name, and check the servers in /etc/resolv.conf. The node uses
            the last good addresses but forgets them when it stops, so repair DNS before you restart or move a node.
          docs: guides/monitoring.md#warnings

      - alert: KvdbClockOff
        expr: kvdb_clock_skewed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is off, so it cannot lead"
          description: >-
            Run NTP on the machine, and check that it is synchronised, for instance by `chronyc tracking`. The node
            notices a correct clock within seconds. The metric `kvdb_clock_offset_seconds` is the distance.
          docs: guides/deploy.md#clocks

      - alert: KvdbDataDamaged
        expr: kvdb_data_damaged == 1
        labels: { severity: critical }
        annotations:
          summary: "The data of {{ $labels.instance }} differs from that of the other members"
          description: >-
            If `kvdb status` calls it quarantined, do not restart it: save its data first (docs/guides/recovery.md).
            Otherwise, if only one node differs, it answers no reads, and nothing is lost: give it a new copy with
            `kvdb cluster renew`. Then look for the cause, such as a disk or a memory module that fails.
          docs: guides/recovery.md#data-corruption

      - alert: KvdbReplicasDiffer
        expr: max by (job) (kvdb_health_reason{kind="replicas_differ"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Members of {{ $labels.job }} serve different data"
          description: >-
            Run `kvdb cluster check`. It finds the node that differs from the majority, and stops its reads.
          docs: guides/recovery.md#data-corruption

      # One alert for each kind: all nodes may report the same cause, and `lost_entries` comes from the leader.
      # The kinds that are left out have alerts of their own.
      - alert: KvdbWarning
        expr: max by (job, kind) (kvdb_warning{kind!~"overload|share_exhausted|slow_dns|forwarding|trigger_fails"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} reports the warning {{ $labels.kind }}"
          description: >-
            `kvdb status` prints the cause and the remedy. Run it on a node whose metric `kvdb_warning` is 1.
          docs: guides/monitoring.md#warnings

      - alert: KvdbMixedVersions
        expr: count by (job) (count by (job, version) (kvdb_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has run {{ $value }} versions of KVdb for a day"
          description: >-
            Finish the upgrade, or go back: until all nodes have the same version, the cluster cannot use what is new.
            `kvdb --version` on each machine shows which one is left.
          docs: guides/upgrade.md#rolling-upgrade

  - name: kvdb-disk
    rules:
      - alert: KvdbDiskFull
        expr: kvdb_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full"
          description: >-
            Free space on the disk of `--data`, or enlarge it. Delete no file of the data directory: `kvdb cluster
            snapshot` with this node's `--url` frees the space of its log.
          docs: guides/sizing.md#full-disks

      - alert: KvdbDiskNearlyFull
        expr: kvdb_disk_free_bytes / kvdb_disk_size_bytes < 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: >-
            Enlarge the disk, delete what else is on it, or have less kept of the log by `--log-bytes-max`. A node that
            receives a snapshot needs space for a second copy of its state.
          docs: guides/sizing.md#full-disks

      # KvdbSlowDisk sees only syncs that finish. KvdbDiskFull reports a write that waits for space.
      - alert: KvdbDiskStalled
        expr: kvdb_disk_stall_seconds >= 3 unless kvdb_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has been waiting for its disk for {{ $value | humanizeDuration }}"
          description: >-
            The node stores no writes, so it does not help to form a quorum. Check the kernel's log and the volume of
            `--data`. If the disk does not recover, replace the node.
          docs: guides/monitoring.md#stalled-disks

      # The leader writes an entry to its disk while followers write it to theirs, and answers after a majority has.
      - alert: KvdbSlowDisk
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(kvdb_raft_log_sync_seconds_bucket[5m]))) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "One of 100 syncs of the log takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: >-
            Look for other programs that write to this disk, and for a spent burst allowance of a cloud disk. Each
            write waits for a sync; give the data directory a disk of its own, with a latency below 10 ms.
          docs: guides/monitoring.md#requests-fail

  - name: kvdb-resources
    rules:
      # Besides its state, a node needs less than 400 MiB, and up to 32 KiB for each watch.
      - alert: KvdbMemoryHigh
        expr: >-
          process_resident_memory_bytes{job=~"kvdb.*"} > 1024 * 1024 * 1024
          unless process_resident_memory_bytes - kvdb_state_memory_limit_bytes < 1024 * 1024 * 1024
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory"
          description: >-
            That is over 1 GiB more than `--state-memory-bytes`. Look at the number of connections, watches and running
            scripts, and lower `--watches-max` or `--script-memory-bytes`.
          docs: guides/sizing.md#memory

      - alert: KvdbOpenFilesHigh
        expr: process_open_fds{job=~"kvdb.*"} / process_max_fds{job=~"kvdb.*"} > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its files open"
          description: >-
            Soon the node refuses connections. Raise the hard limit, in a systemd unit by `LimitNOFILE=`, and restart
            the node. If clients open a connection for each request, have them reuse connections.
          docs: guides/sizing.md#open-files

      - alert: KvdbConnectionsRefused
        expr: rate(kvdb_http_accept_errors_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: >-
            Too many are open: the node serves 10,000, or fewer if its limit of open files is low. Raise that limit,
            spread the clients over the nodes, or have them reuse connections.
          docs: guides/sizing.md#open-files

      - alert: KvdbCertificateEndsSoon
        expr: kvdb_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} for {{ $labels.port }} ends in {{ $value | humanizeDuration }}
          description: >-
            Replace the certificate's files, for instance by `kvdb cert node N --renew`. The node reads them again
            without a restart.
          docs: guides/security.md#renew-certificates

      - alert: KvdbCertificateEnds
        expr: kvdb_certificate_expiry_timestamp_seconds - time() < 2 * 86400
        labels: { severity: critical }
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} for {{ $labels.port }} ends within two days, or has ended
          description: >-
            Replace the certificate's files at once, for instance by `kvdb cert node N --renew`. After its end, clients
            or the other nodes refuse to speak to this node.
          docs: guides/security.md#renew-certificates

  - name: kvdb-backup
    rules:
      # Every node with --backup-to reports the ages. They grow on a partitioned node, so the lowest one is true.
      # A base of a large state takes a while.
      - alert: KvdbBackupLate
        expr: min by (job) (kvdb_backup_age_seconds) > 1800
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: >-
            `kvdb status` says why it does not go on. If all nodes were lost now, so would be all that was written since.
          docs: guides/backup.md#enable-continuous-backups

      # Does not wait for the repetition an hour later: that reads another sample, and can miss the damage.
      - alert: KvdbBackupVerifyFailed
        expr: max by (job) (kvdb_backup_verify_failed) == 1
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.job }} failed verification"
          description: >-
            `kvdb status` shows the problem. Run `kvdb backup verify STORE --all`, even if this alert resolves. If parts
            are corrupt or missing, write a new base with `kvdb backup create STORE --full`.
          docs: guides/backup.md#verify-backups

      # Verification is daily, and slow on purpose.
      - alert: KvdbBackupUnverified
        expr: min by (job) (kvdb_backup_verify_age_seconds) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The backup of {{ $labels.job }} has not been verified for {{ $value | humanizeDuration }}"
          description: >-
            Verification runs only while the backup works: check `kvdb status`. Meanwhile, test the backup with
            `kvdb backup verify STORE`.
          docs: guides/backup.md#verify-backups

  - name: kvdb-jobs
    rules:
      # Only the leader counts jobs. The windows bridge an election, during which every node reports 0.
      - alert: KvdbJobsFailed
        expr: max by (job) (max_over_time(kvdb_jobs_failed[2m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has {{ $value | humanize }} failed jobs"
          description: >-
            They have no attempt left, and block their queues. `kvdb job status BUCKET` counts them, also with the admin
            key. The bucket's owner lists them with `kvdb job list BUCKET --state failed`, and retries or cancels them.
          docs: guides/jobs.md#operate

      - alert: KvdbJobsPaused
        expr: max by (job) (max_over_time(kvdb_jobs_paused[2m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has {{ $value | humanize }} jobs in paused buckets"
          description: >-
            A bucket was paused, restored or imported; `kvdb job status BUCKET` shows the reason. Resume its jobs with
            `kvdb job resume BUCKET`, but those of a copy only once the original has stopped.
          docs: guides/jobs.md#after-a-restore

      - alert: KvdbJobsLate
        expr: max by (job) (max_over_time(kvdb_job_lag_seconds[2m])) > 300
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Jobs of {{ $labels.job }} start {{ $value | humanizeDuration }} late"
          description: >-
            Jobs become due faster than they finish. Look for a full disk on the leader, slow scripts, a slow endpoint
            with too little `concurrency`, or a bucket at `--bucket-jobs-per-second`.
          docs: guides/jobs.md#operate

      # A repeating job never stays failed, so KvdbJobsFailed misses it. The wait is longer than the window: a job that
      # succeeds within a few retries does not fire, and one that uses up its ten attempts does.
      - alert: KvdbRepeatingJobFails
        expr: sum by (job) (increase(kvdb_repeating_job_failures_total[15m])) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: "A repeating job of {{ $labels.job }} keeps failing"
          description: >-
            The leader's log has `a script failed` with the script's name. The bucket's owner sees the error with
            `kvdb job list BUCKET`, and each attempt with `kvdb logs BUCKET --job ID`.
          docs: guides/jobs.md#operate

      # Followers count too, because any of them may become the leader.
      - alert: KvdbJobsOff
        expr: kvdb_jobs_enabled == 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs with --jobs off"
          description: >-
            While this node leads, no job runs and the other alerts on jobs are silent. Restart it without the option,
            or remove this alert if the cluster is meant to run no jobs.
          docs: guides/jobs.md#operate

      # Every node counts the dead letters, so a sum would multiply them.
      - alert: KvdbTriggerFails
        expr: max by (job) (kvdb_warning{kind="trigger_fails"}) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A trigger in {{ $labels.job }} keeps failing, so writes are rejected or expiries wait"
          description: >-
            Find the bucket in the leader's log or with `kvdb top`, and the error with `kvdb logs BUCKET`. Then push a fix.
          docs: guides/triggers.md#repair-a-trigger

      - alert: KvdbQueueBacklog
        expr: min by (job, bucket_number) (kvdb_queue_lag_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job of bucket number {{ $labels.bucket_number }} has been due for {{ $value | humanizeDuration }}"
          description: >-
            The workers of a queue have stopped, hang or are too few. `kvdb bucket list --json` shows `queue_lag`,
            and `kvdb queue list BUCKET` finds the queue.
          docs: guides/coordination.md#workers

      - alert: KvdbQueueJobFails
        expr: max by (job, bucket_number) (kvdb_queue_failing_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a job of bucket number {{ $labels.bucket_number }} has been failing for {{ $value | humanizeDuration }}"
          description: >-
            A script fails with a job that never becomes a dead letter. `kvdb top` shows the bucket's errors, and
            `kvdb logs BUCKET` has the cause and the job's ID. Fix the cause, or cancel the job.
          docs: guides/coordination.md#failures

      - alert: KvdbDeadLetters
        expr: max by (job, bucket_number) (kvdb_queue_dead_letters) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: bucket number {{ $labels.bucket_number }} has {{ $value | humanize }} dead letters"
          description: >-
            Jobs of a work queue have no attempt left, or a push has replaced them. `kvdb bucket list` shows the buckets
            with `dead_letters`. `kvdb queue list BUCKET` finds the queue, and `kvdb queue dead BUCKET QUEUE` shows the
            errors. Fix their cause and run `kvdb queue redrive BUCKET QUEUE`, or delete the dead letters in the console.
            That command leaves those with the error "replaced by a push", because a newer job took their place.
            Delete them, or redrive one by its ID if it must also run.
          docs: guides/coordination.md#queues

  - name: kvdb-requests
    rules:
      # `health` answers 503 on purpose. Below a request a second, a share says little.
      - alert: KvdbOverloaded
        expr: |
          sum by (job) (rate(kvdb_http_requests_total{status="503", route!="health"}[5m])
            or rate(kvdb_http_batch_lines_total{status="503"}[5m]))
          / (sum by (job) (rate(kvdb_http_requests_total{route!="health"}[5m])
            or rate(kvdb_http_batch_lines_total[5m])) > 1) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} turns away {{ $value | humanizePercentage }} of the requests with 503"
          description: >-
            The code in the answers says why: `overloaded` is a busy bucket or an exhausted share, which `kvdb top`
            finds, or a slow disk; `no_leader` is a lost majority; `behind` is a follower that lags. A 503 that
            a script chooses itself also counts.
          docs: guides/monitoring.md#requests-fail

      # KvdbOverloaded misses a small bucket in a busy cluster. The warning can end between two scrapes, hence the window.
      - alert: KvdbShedding
        expr: max by (job) (max_over_time(kvdb_warning{kind="overload"}[2m])) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} keeps rejecting or delaying calls of an overloaded bucket"
          description: >-
            Run `kvdb top` to find the bucket, and `kvdb top BUCKET` for its script or route. Shorten that script, have
            its callers send less, or move the bucket to another cluster.
          docs: guides/monitoring.md#overload

      - alert: KvdbShareExhausted
        expr: rate(kvdb_http_exhausted_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests at its limit on {{ $labels.resource }}"
          description: >-
            Run `kvdb top` to find the bucket with rejections, and spread its clients over the nodes. For `bodies` and
            `lists`, look for slow transfers; for `connections`, raise the limit on open files; for `watches`, raise
            `--watches-max` or `--bucket-watches-max`.
          docs: reference/limits.md#shared-resources

      # It is normal to stop waiting for a lock or for a queue's next job.
      - alert: KvdbRequestsAbandoned
        expr: |
          sum by (job) (rate(kvdb_http_requests_total{status="499", route!~"health|lock|queue"}[5m]))
          / (sum by (job) (rate(kvdb_http_requests_total{route!~"health|lock|queue"}[5m])) > 1) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Clients of {{ $labels.job }} abandon {{ $value | humanizePercentage }} of their requests"
          description: >-
            Run `kvdb top` to find the bucket. If its `waiting_ms` is high, reduce its load. Otherwise check `sync` and
            `rtt` in `kvdb status`, and the timeouts of its clients and proxies. An abandoned write may still commit.
          docs: guides/monitoring.md#overload

      # KvdbOverloaded misses a moved bucket that has a small share of the requests.
      - alert: KvdbForwardingFails
        expr: sum by (job) (rate(kvdb_moved_failures_total[5m])) > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} keeps failing to forward the requests of a moved bucket"
          description: >-
            Check that the bucket's new cluster runs, and that this cluster's nodes reach it and trust its certificate.
            If its URLs have changed, run `kvdb bucket move BUCKET --to URLS --forward` again.
          docs: guides/moves.md#forwarding

      - alert: KvdbInternalErrors
        expr: |
          sum by (job, instance) (rate(kvdb_http_requests_total{status="500", route!="script"}[10m])
            or rate(kvdb_http_batch_lines_total{status="500", route!="script"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} answers requests with internal errors"
          description: >-
            Read the lines `a call failed` in the node's log. If they tell of damaged data, take the node out, keep its
            directory, and replace it.
          docs: guides/membership.md#replace-a-node

      # An abandoned call has no known result, so it must not dilute the failures.
      - alert: KvdbScriptsFail
        expr: |
          sum by (job) (rate(kvdb_http_requests_total{status="500", route="script"}[5m])
            or rate(kvdb_http_batch_lines_total{status="500", route="script"}[5m]))
          / (sum by (job) (rate(kvdb_http_requests_total{route="script", status!="499"}[5m])
            or rate(kvdb_http_batch_lines_total{route="script"}[5m])) > 1) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the script calls of {{ $labels.job }} fail"
          description: >-
            The scripts have errors, or meet limits of time, steps or memory. Tell their authors: the answers name the
            script and the line, and `?metrics` on a script counts its failures.
          docs: reference/lua-api.md#limits

      - alert: KvdbSlowRequests
        expr: |
          histogram_quantile(0.99, sum by (job, le) (rate(kvdb_http_request_seconds_bucket{route="key"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of 100 requests for a key takes {{ $value | humanizeDuration }} in {{ $labels.job }}"
          description: >-
            Look at the dashboard for what else is slow: syncs of a disk, a processor at its limit, or the network
            between the nodes. Long scripts in the same bucket also hold up its writes.
          docs: guides/monitoring.md#requests-fail
