# Alerts for Queen. The limits are a start: replace them by what you have promised.
#
# Each cluster, and each broker that is in none, needs a Prometheus job of its own whose name begins with "queen".
# After a change, run: promtool test rules rules.test.yml
groups:
  # The verdict of `queen check sla`, from the counters of all brokers. The Grafana board uses it too.
  - name: queen-sla
    rules:
      - record: queen:sla_target_changes
        labels: {window: 5m}
        expr: changes(queen_queue_sla_target_seconds[5m]) + changes(queen_queue_sla_target_ratio[5m])
      - record: queen:sla_target_changes
        labels: {window: 1h}
        expr: changes(queen_queue_sla_target_seconds[1h]) + changes(queen_queue_sla_target_ratio[1h])
      # What each broker has counted in a window. That is its counter's increase, with two exceptions: a new target starts
      # afresh, and a series that began in the window includes what came before its first scrape.
      - record: queen:sla_messages
        labels: {window: 5m}
        expr: >-
          (queen_queue_sla_messages_total and ignoring (window) queen:sla_target_changes{window="5m"} > 0)
          or (max_over_time(queen_queue_sla_messages_total[5m]) unless last_over_time(queen_queue_sla_messages_total[1h] offset 5m))
            > increase(queen_queue_sla_messages_total[5m])
          or increase(queen_queue_sla_messages_total[5m])
      - record: queen:sla_messages
        labels: {window: 1h}
        expr: >-
          (queen_queue_sla_messages_total and ignoring (window) queen:sla_target_changes{window="1h"} > 0)
          or (max_over_time(queen_queue_sla_messages_total[1h]) unless last_over_time(queen_queue_sla_messages_total[1h] offset 1h))
            > increase(queen_queue_sla_messages_total[1h])
          or increase(queen_queue_sla_messages_total[1h])
      - record: queen:sla_missed
        labels: {window: 5m}
        expr: >-
          (queen_queue_sla_missed_total and ignoring (window) queen:sla_target_changes{window="5m"} > 0)
          or (max_over_time(queen_queue_sla_missed_total[5m]) unless last_over_time(queen_queue_sla_missed_total[1h] offset 5m))
            > increase(queen_queue_sla_missed_total[5m])
          or increase(queen_queue_sla_missed_total[5m])
      - record: queen:sla_missed
        labels: {window: 1h}
        expr: >-
          (queen_queue_sla_missed_total and ignoring (window) queen:sla_target_changes{window="1h"} > 0)
          or (max_over_time(queen_queue_sla_missed_total[1h]) unless last_over_time(queen_queue_sla_missed_total[1h] offset 1h))
            > increase(queen_queue_sla_missed_total[1h])
          or increase(queen_queue_sla_missed_total[1h])
      # Ephemeral queues and SQLite stores add up. PostgreSQL counts once, as the brokers that deliver the queue see it.
      - record: queen:sla_overdue
        expr: >-
          sum by (job, tenant, kind, queue) (
            queen_queue_sla_overdue_messages unless (
              queen_queue_sla_overdue_messages{kind="durable"} unless on (job, instance) queen_store_size_bytes))
          or min by (job, tenant, kind, queue) (queen_queue_sla_overdue_messages and ignoring (window) queen:sla_messages > 0)
          or max by (job, tenant, kind, queue) (queen_queue_sla_overdue_messages)
          or max by (job, tenant, kind, queue) (0 * queen_queue_sla_target_ratio)
      # Rounded, so that a budget which is exactly used up gives 1. Queues that the metrics do not name have no counters, so
      # the worst broker decides for them.
      - record: queen:sla_burn_rate
        expr: >-
          round(
            (sum by (job, tenant, kind, queue, window) (queen:sla_missed) + ignoring (window) group_left queen:sla_overdue)
            / clamp_min(
              sum by (job, tenant, kind, queue, window) (queen:sla_messages) + ignoring (window) group_left queen:sla_overdue, 1)
            / ignoring (window) group_left () (1 - max by (job, tenant, kind, queue) (queen_queue_sla_target_ratio)),
            0.0001)
          or max by (job, tenant, kind, queue, window) (queen_queue_sla_burn_rate unless ignoring (window) queen_queue_sla_messages_total)
      - alert: QueenSlaBurnsFast
        # In both windows. At this rate, an hour takes 2 % of the error budget of 30 days.
        expr: min by (job, tenant, kind, queue) (queen:sla_burn_rate) > 14.4
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The queue {{ $labels.queue }} burns its error budget {{ $value | humanize }} times too fast"
          description: >-
            Run `queen check sla`. If messages are overdue, consumers are dead or too few: see `queen group lag`. If none
            are, run `queen slow`.
            {{- range printf "up{job=%q} == 0" $labels.job | query | sortByLabel "instance" }}
            {{ .Labels.instance }} is down, so its latest deliveries are not counted.{{ end }}
      - alert: QueenSlaMissed
        expr: max by (job, tenant, kind, queue) (queen:sla_burn_rate{window="1h"}) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "In the last hour, {{ $value | humanize }} times as many messages of {{ $labels.queue }} were late as its SLA allows"
          description: >-
            Run `queen check sla`. If the burn rate of five minutes is below 1, the cause is over.
            {{- range printf "up{job=%q} == 0" $labels.job | query | sortByLabel "instance" }}
            {{ .Labels.instance }} is down, so its latest deliveries are not counted.{{ end }}

  - name: queen-latency
    rules:
      - alert: QueenSlowDeliveries
        expr: histogram_quantile(0.99, sum by (job, kind, le) (rate(queen_delivery_seconds_bucket[5m]))) > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 from push to delivery of {{ $labels.kind }} messages is {{ $value | humanizeDuration }}"
          description: >-
            Run `queen slow` to see where the broker's time went. If it shows nothing, the messages waited for their
            consumers: see `queen group lag`.
      - alert: QueenSlowProducers
        expr: >-
          histogram_quantile(0.99,
            sum by (job, le) (rate(queen_kafka_request_duration_seconds_bucket{api="Produce"}[5m]))) > 0.02
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of Kafka's Produce is {{ $value | humanizeDuration }}"
          description: Run `queen slow`. If the cause is the store, look at PostgreSQL, or time the disk with `queen doctor`.
      - alert: QueenSlowOffsetCommits
        expr: >-
          histogram_quantile(0.99,
            sum by (job, le) (rate(queen_kafka_request_duration_seconds_bucket{api="OffsetCommit"}[5m]))) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 of Kafka's OffsetCommit is {{ $value | humanizeDuration }}"
          description: Run `queen slow`. If the cause is the store, look at PostgreSQL, or time the disk with `queen doctor`.
      - alert: QueenShardStalls
        expr: sum by (job, instance) (increase(queen_shard_executor_stalls_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests keep blocking shards of {{ $labels.instance }} for more than 5 ms"
          description: >-
            Run `queen slow`. If the cause is work, send smaller bodies. If it is the kernel, another program takes the
            core: run `queen doctor` on that host.
      - alert: QueenCoreBusy
        expr: rate(queen_role_busy_seconds_total[5m]) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.role }} core of {{ $labels.instance }} is {{ $value | humanizePercentage }} busy"
          description: Requests wait for their turn. Send batches, spread the load over more queues, or add cores or brokers.

  - name: queen-brokers
    rules:
      - alert: QueenDown
        expr: up{job=~"queen.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: >-
            Run `queen check health` against it, and read `journalctl -u queen` on its host. If it is healthy, the
            scraper's token or its trust in the certificate is wrong.
      - alert: QueenMembersDiffer
        expr: queen_mesh_members != on (job) group_left count by (job) (up{job=~"queen.*"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} members, which is not the number of brokers in its job"
          description: >-
            `queen status` lists the members that it sees. If all brokers run, check the mesh port between them, and
            queen_mesh_handshake_failures_total for a wrong secret.
      - alert: QueenRefusesRequests
        expr: sum by (job, code) (rate(queen_refused_requests_total[5m])) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} requests per second are refused with {{ $labels.code }}"
          description: >-
            docs/reference/errors.md says what the code asks for. If your clients cause it on purpose, leave it out of
            this rule.
      - alert: QueenCertificateExpires
        expr: queen_tls_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          description: Replace the files of QUEEN_TLS_CERT and QUEEN_TLS_KEY, and run `systemctl reload queen` or send SIGHUP.

  - name: queen-store
    rules:
      - alert: QueenStoreAway
        expr: queen_store_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its database, and serves no durable queues"
          description: >-
            Repair the database or the way to it; the broker's log has the error. Do not restart the broker: it goes on by
            itself, and a restart loses ephemeral messages.
      - alert: QueenNotReplicated
        # A database that has had no synchronous standby for a week is meant to have none.
        expr: queen_store_replicated == 0 and max_over_time(queen_store_replicated[7d]) == 1
        labels: {severity: critical}
        annotations:
          summary: "The commits of {{ $labels.instance }} are no longer replicated, so a failover can lose them"
          description: >-
            Bring the standby back. With Patroni, set synchronous_mode_strict, or it drops a standby that has stopped.
      - alert: QueenStoreErrors
        expr: increase(queen_store_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.instance }} gives errors of the kind {{ $labels.kind }}"
          description: Read the broker's log, which names each error with its SQLSTATE.
      - alert: QueenStoreConflicts
        expr: rate(queen_store_conflicts_total[5m]) > 50
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} retries {{ $value | humanize }} writes a second that other brokers have preceded"
          description: >-
            Several brokers write the same partitions, consumer offsets or keys, and each retry takes two more round trips.
            Balance requests by partition, or use more partitions.
      - alert: QueenDiskLow
        # Less than 1 GiB, or less than a tenth of what the store could have.
        expr: queen_store_free_bytes < 2 ^ 30 or queen_store_free_bytes < (queen_store_free_bytes + queen_store_size_bytes) / 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: Free space or enlarge the disk, or shorten a retention with `queen queue set`.
      - alert: QueenDiskFillingUp
        expr: queen_store_free_bytes and predict_linear(queen_store_free_bytes[1h], 4 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At the last hour's rate, the disk of {{ $labels.instance }} is full within four hours"
          description: >-
            If queen_store_size_bytes grows, find the queue with `queen queue ls` and shorten its retention. If it does
            not, another program fills the disk.
      - alert: QueenDiskFull
        expr: queen_store_full == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, and durable pushes fail"
          description: >-
            Pops and deletions still work. Free space on the disk, shorten a retention with `queen queue set`, or delete
            a queue. Pushes then work again without a restart. Never remove files from the data directory.

  - name: queen-queues
    rules:
      - alert: QueenConsumersBehind
        expr: max by (job, tenant, queue, group) (queen_durable_oldest_message_age_seconds) > 300
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A message of {{ $labels.queue }} has waited {{ $value | humanizeDuration }} for {{ $labels.group }}"
          description: See `queen group lag`. Check that the group's consumers run and acknowledge, or add some.
      - alert: QueenPartitionFull
        expr: max by (job, tenant, queue, group) (queen_durable_full_partitions) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A partition of {{ $labels.queue }} is full, and delivers only retries to {{ $labels.group }}"
          description: >-
            It has 2,000 unfinished messages. `queen group show` lists who holds them. Release the leases of workers that
            hang, or spread the messages over more partitions.
      - alert: QueenDeadLetters
        expr: max by (job, tenant, queue, group) (delta(queen_durable_dead_letters[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Messages of {{ $labels.queue }} have failed too often in {{ $labels.group }}"
          description: "`queen dlq ls` shows them with their errors. Repair the consumer, then run `queen dlq redrive`."
      - alert: QueenTransactionHangs
        expr: max by (job) (queen_kafka_oldest_transaction_age_seconds) > 120
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A Kafka transaction has been open for {{ $value | humanizeDuration }}"
          description: >-
            Readers of committed records get nothing behind it. Find it with `kafka-transactions list`, and restart its
            producer.
      - alert: QueenTransactionTimeouts
        expr: sum by (job) (increase(queen_kafka_transaction_timeouts_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: Kafka transactions were aborted because their time was over
          description: Look for producers that die or hang in a transaction, or raise their transaction.timeout.ms.
      - alert: QueenEphemeralMemoryHigh
        # A broker of a cluster needs the last third for the partitions of one that stops.
        expr: >-
          queen_ephemeral_bytes / queen_ephemeral_max_bytes > 0.9
          or (queen_ephemeral_bytes / queen_ephemeral_max_bytes > 2 / 3 and queen_mesh_members > 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Ephemeral queues take {{ $value | humanizePercentage }} of their memory on {{ $labels.instance }}"
          description: Find the long queues with `queen queue ls`. Add consumers, or raise QUEEN_EPHEMERAL_MAX_BYTES.
      - alert: QueenEphemeralDrops
        expr: sum by (job, cause) (increase(queen_ephemeral_dropped_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Ephemeral messages keep being dropped, by {{ $labels.cause }}"
          description: >-
            With bounds or ttl, consumers are too slow or absent. With retry, they fail. If your queues drop on purpose,
            leave that cause out of this rule.

  - name: queen-store-parts
    rules:
      - alert: QueenSpoolUnhealthy
        expr: queen_spool_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The spool of {{ $labels.instance }} is full, or does not drain"
          description: >-
            `queen status` says which, and the broker's log says why. If it is full, end the maintenance or bring the
            database back, or give it more room. See docs/operate/spool.md.
      - alert: QueenSpoolWaits
        expr: queen_spool_pending_messages > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages wait in the spool of {{ $labels.instance }}"
          description: >-
            Consumers do not see them, and only this broker's disk has them. End the maintenance with `queen maintenance
            off`, or bring the database back. Do not remove this broker before its spool is empty.
      - alert: QueenSpoolSetAside
        expr: queen_spool_failed_files > 0
        labels: {severity: critical}
        annotations:
          summary: "The spool of {{ $labels.instance }} has set {{ $value }} files aside"
          description: >-
            They hold pushes that were answered `buffered`, and that are damaged or were refused by the database. The
            broker's log names each. See docs/operate/spool.md.
      - alert: QueenTimersLate
        expr: max by (job) (queen_timers_overdue_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Timers are {{ $value | humanizeDuration }} late"
          description: >-
            If `queen status` says that they are paused, run `queen timer resume` or end the maintenance. Otherwise more
            are due than the store can write, or it refuses them: read the brokers' logs.
      - alert: QueenTimersDead
        expr: sum by (job) (increase(queen_timers_dead_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Timers could not fire, and have become dead letters"
          description: >-
            `queen dlq ls -g __timer__` shows them with their errors. Remove the cause, then run `queen dlq redrive`.
      - alert: QueenLocksLost
        expr: sum by (job) (increase(queen_lock_ops_total{op="renew", result="rejected"}[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Holders keep losing their locks before they renew them"
          description: >-
            They pause for longer than their ttlSeconds, or reach the broker too slowly. Raise ttlSeconds, or renew
            earlier. `queen lock ls` shows who holds the locks now.
      - alert: QueenEncryptionKeyMissing
        expr: queen_encryption_keys_missing > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks an encryption key that the store needs"
          description: >-
            It refuses the pushes and reads of the queues that need it. `queen status` names the key's id. Add the key
            to QUEEN_ENCRYPTION_KEY_PREVIOUS, and restart this broker.
      - alert: QueenCompactionFails
        expr: queen_compaction_failing_partitions > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact {{ $value }} partitions"
          description: >-
            They keep growing. The log line `not compacted` names each with its cause, such as a damaged segment, a
            missing key or a full disk.

  - name: queen-tier
    rules:
      - alert: QueenTierStuck
        # Over all brokers and with a memory, because the lease may wander, and a retry may get further.
        expr: max by (job) (max_over_time(queen_tier_phase{phase=~"failing|needsFeature"}[2m])) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Old messages do not move to the bucket
          description: >-
            The database grows meanwhile. `queen status` at each broker says why: the bucket cannot be used, or the store
            feature bodiesApart is off.
      - alert: QueenTierRefused
        expr: max by (job) (queen_tier_phase{phase="refused"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The bucket belongs to another store, so nothing moves and nothing is deleted
          description: >-
            `queen tier check` says whose it is. After a restore, run `queen tier adopt`. If you have restored nothing,
            a copy of this store may have taken the bucket, and may delete objects that this one needs: stop the copy.
      - alert: QueenTierLocalSizeHigh
        expr: max by (job) (queen_tier_local_bytes / queen_tier_local_bytes_max) > 1.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The local size is {{ $value | humanizePercentage }} of QUEEN_TIER_LOCAL_BYTES"
          description: >-
            If `queen status` shows that tiering works, messages come faster than the bucket takes them, or what cannot
            move is larger than the limit. Raise the limit, or shorten the retention.
      - alert: QueenTierObjectLost
        expr: sum by (job, reason) (increase(queen_tier_read_errors_total{reason=~"missing|damaged"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "An object in the bucket is {{ $labels.reason }}"
          description: >-
            Consumers cannot get past its messages. The broker's log names it, and `queen tier check --read` finds all
            of them. Put it back from the bucket's versions or its replica.
      - alert: QueenDirectWritesFallBack
        expr: increase(queen_tier_direct_fallbacks_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Direct writes of {{ $labels.instance }} fall back to the database"
          description: >-
            Nothing is lost, but producers are slower, and their bytes load PostgreSQL and its WAL. `queen status` at
            this broker says why. Check the object store, and the database's free space.
      - alert: QueenTierReadsFail
        expr: increase(queen_tier_read_errors_total{reason="unavailable"}[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read from the bucket"
          description: >-
            Readers of old messages wait, and skip nothing. The broker's log has the bucket's answer. Check the object
            store, and this broker's QUEEN_TIER_ENDPOINT and keys.
