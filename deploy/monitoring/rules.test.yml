# Each alert where it has to fire, and where it must not. Values are a minute apart.
#
#     promtool test rules rules.test.yml
rule_files: [rules.yml]
evaluation_interval: 1m

tests:
  - name: 400 of 401 messages in time keep the SLA, although two brokers have only the overdue one
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_messages_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0 400x89
      - series: 'queen_queue_sla_missed_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="durable", queue="q"}'
        values: 1x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'queen_queue_sla_messages_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="b", kind="durable", queue="q"}'
        values: 1x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'queen_queue_sla_messages_total{job="queen", instance="c", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="c", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="c", kind="durable", queue="q"}'
        values: 1x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="c", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="b", kind="durable", queue="q", window="5m"}'
        values: 100x90
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="b", kind="durable", queue="q", window="1h"}'
        values: 100x90
    promql_expr_test:
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 20m
        exp_samples:
          - labels: '{}'
            value: 0.2494
      - expr: count by (alertname) (ALERTS{alertname=~"QueenSla.*", alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: Misses at one broker fire once for the cluster, and a broker that is down is named
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_messages_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0+10x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'queen_queue_sla_messages_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0+10x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0+10x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'up{job="queen", instance="c"}'
        values: 0x90
      - series: 'up{job="queen-other", instance="d"}'
        values: 0x90
    promql_expr_test:
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 20m
        exp_samples:
          - labels: '{}'
            value: 50
      - expr: count by (alertname) (ALERTS{alertname=~"QueenSla.*", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QueenSlaBurnsFast"}'
            value: 1
          - labels: '{alertname="QueenSlaMissed"}'
            value: 1
    alert_rule_test:
      - alertname: QueenSlaMissed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, kind: durable, queue: q}
            exp_annotations:
              summary: In the last hour, 50 times as many messages of q were late as its SLA allows
              description: >-
                Run `queen check sla`. If the burn rate of five minutes is below 1, the cause is over.
                c is down, so its latest deliveries are not counted.

  - name: A restart does not clear the hour of an SLA
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_messages_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0 100x3 stale _ 0x80
      - series: 'queen_queue_sla_missed_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0 5x3 stale _ 0x80
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0.99x4 stale _ 0.99x80
      - series: 'queen_queue_sla_messages_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="b", kind="durable", queue="q"}'
        values: 0.99x90
    promql_expr_test:
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 6m
        exp_samples:
          - labels: '{}'
            value: 5
      - expr: count by (alertname) (ALERTS{alertname=~"QueenSla.*", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - labels: '{alertname="QueenSlaMissed"}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertname=~"QueenSla.*", alertstate="firing"})
        eval_time: 65m
        exp_samples: []

  - name: A new target clears the hour of an SLA
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_messages_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0 100x3 0x80
      - series: 'queen_queue_sla_missed_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0 5x3 0x80
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0.99x90
      - series: 'queen_queue_sla_target_seconds{job="queen", instance="a", kind="durable", queue="q"}'
        values: 1x4 2x80
    promql_expr_test:
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 4m
        exp_samples:
          - labels: '{}'
            value: 5
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 5m
        exp_samples:
          - labels: '{}'
            value: 0

  - name: Deliveries before the first scrape count, and an SLA is kept with its budget used up
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_messages_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 9999x90
      - series: 'queen_queue_sla_missed_total{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0x90
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="durable", queue="q"}'
        values: 1x90
      - series: 'queen_queue_sla_target_ratio{job="queen", instance="a", kind="durable", queue="q"}'
        values: 0.9999x90
    promql_expr_test:
      - expr: max(queen:sla_burn_rate{window="1h"})
        eval_time: 20m
        exp_samples:
          - labels: '{}'
            value: 1
      - expr: count by (alertname) (ALERTS{alertname=~"QueenSla.*", alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: Overdue messages add up unless the brokers share a database
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="durable", queue="q"}'
        values: 3
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="b", kind="durable", queue="q"}'
        values: 3
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="a", kind="ephemeral", queue="q"}'
        values: 3
      - series: 'queen_queue_sla_overdue_messages{job="queen", instance="b", kind="ephemeral", queue="q"}'
        values: 3
      - series: 'queen_queue_sla_overdue_messages{job="queen-sqlite", instance="a", kind="durable", queue="q"}'
        values: 3
      - series: 'queen_queue_sla_overdue_messages{job="queen-sqlite", instance="b", kind="durable", queue="q"}'
        values: 3
      - series: 'queen_store_size_bytes{job="queen-sqlite", instance="a"}'
        values: 1
      - series: 'queen_store_size_bytes{job="queen-sqlite", instance="b"}'
        values: 1
    promql_expr_test:
      - expr: queen:sla_overdue
        eval_time: 0m
        exp_samples:
          - labels: 'queen:sla_overdue{job="queen", kind="durable", queue="q"}'
            value: 3
          - labels: 'queen:sla_overdue{job="queen", kind="ephemeral", queue="q"}'
            value: 6
          - labels: 'queen:sla_overdue{job="queen-sqlite", kind="durable", queue="q"}'
            value: 6

  - name: QueenSlaBurnsFast needs both windows, and QueenSlaMissed the hour
    interval: 1m
    input_series:
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="dead", window="5m"}'
        values: 1000+0x30
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="dead", window="1h"}'
        values: 20+0x30
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="recovered", window="5m"}'
        values: 0+0x30
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="recovered", window="1h"}'
        values: 20+0x30
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="spike", window="5m"}'
        values: 20+0x30
      - series: 'queen_queue_sla_burn_rate{job="queen", instance="a", queue="spike", window="1h"}'
        values: 1+0x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSlaBurnsFast", alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSlaBurnsFast", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSlaBurnsFast", alertstate="firing", severity="critical", job="queen", queue="dead"}'
            value: 1
      - expr: ALERTS{alertname="QueenSlaMissed", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSlaMissed", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSlaMissed", alertstate="firing", severity="warning", job="queen", queue="dead"}'
            value: 1
          - labels: 'ALERTS{alertname="QueenSlaMissed", alertstate="firing", severity="warning", job="queen", queue="recovered"}'
            value: 1

  - name: QueenSlowDeliveries fires for the kind that is slow
    interval: 1m
    input_series:
      - series: 'queen_delivery_seconds_bucket{job="queen", le="0.01", kind="durable"}'
        values: 0+95x30
      - series: 'queen_delivery_seconds_bucket{job="queen", le="0.5", kind="durable"}'
        values: 0+100x30
      - series: 'queen_delivery_seconds_bucket{job="queen", le="+Inf", kind="durable"}'
        values: 0+100x30
      - series: 'queen_delivery_seconds_bucket{job="queen", le="0.01", kind="ephemeral"}'
        values: 0+100x30
      - series: 'queen_delivery_seconds_bucket{job="queen", le="0.5", kind="ephemeral"}'
        values: 0+100x30
      - series: 'queen_delivery_seconds_bucket{job="queen", le="+Inf", kind="ephemeral"}'
        values: 0+100x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSlowDeliveries", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSlowDeliveries", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSlowDeliveries", alertstate="firing", severity="warning", job="queen", kind="durable"}'
            value: 1

  - name: QueenSlowProducers ignores fetches, which wait
    interval: 1m
    input_series:
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="0.01", api="Produce"}'
        values: 0+95x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="0.5", api="Produce"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="+Inf", api="Produce"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.01", api="Produce"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.5", api="Produce"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="+Inf", api="Produce"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.01", api="Fetch"}'
        values: 0+95x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.5", api="Fetch"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="+Inf", api="Fetch"}'
        values: 0+100x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSlowProducers", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSlowProducers", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSlowProducers", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenSlowOffsetCommits ignores fetches, which wait
    interval: 1m
    input_series:
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="0.01", api="OffsetCommit"}'
        values: 0+95x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="0.5", api="OffsetCommit"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen", le="+Inf", api="OffsetCommit"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.01", api="OffsetCommit"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.5", api="OffsetCommit"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="+Inf", api="OffsetCommit"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.01", api="Fetch"}'
        values: 0+95x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="0.5", api="Fetch"}'
        values: 0+100x30
      - series: 'queen_kafka_request_duration_seconds_bucket{job="queen-2", le="+Inf", api="Fetch"}'
        values: 0+100x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSlowOffsetCommits", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSlowOffsetCommits", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSlowOffsetCommits", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenShardStalls ignores a single stall
    interval: 1m
    input_series:
      - series: 'queen_shard_executor_stalls_total{job="queen", shard="0", instance="a"}'
        values: 0+1x30
      - series: 'queen_shard_executor_stalls_total{job="queen", shard="0", instance="b"}'
        values: 0 0 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenShardStalls", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenShardStalls", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenShardStalls", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenCoreBusy fires for the busy core
    interval: 1m
    input_series:
      - series: 'queen_role_busy_seconds_total{job="queen", role="store", instance="a"}'
        values: 0+54x30
      - series: 'queen_role_busy_seconds_total{job="queen", role="data", shard="0", instance="a"}'
        values: 0+42x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenCoreBusy", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenCoreBusy", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenCoreBusy", alertstate="firing", severity="warning", job="queen", instance="a", role="store"}'
            value: 1

  - name: QueenDown ignores a restart, and other jobs
    interval: 1m
    input_series:
      - series: 'up{job="queen", instance="a"}'
        values: 1 1 0x10
      - series: 'up{job="queen", instance="b"}'
        values: 1 1 0 1x10
      - series: 'up{job="node", instance="c"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QueenDown", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDown", alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDown", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenMembersDiffer counts the brokers of each job
    interval: 1m
    input_series:
      - series: 'up{job="queen", instance="a"}'
        values: 1x20
      - series: 'up{job="queen", instance="b"}'
        values: 1x20
      - series: 'up{job="queen-2", instance="c"}'
        values: 1x20
      - series: 'queen_mesh_members{job="queen", instance="a"}'
        values: 2 1x20
      - series: 'queen_mesh_members{job="queen", instance="b"}'
        values: 2x20
      - series: 'queen_mesh_members{job="queen-2", instance="c"}'
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenMembersDiffer", alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertname="QueenMembersDiffer", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenMembersDiffer", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenRefusesRequests ignores a burst
    interval: 1m
    input_series:
      - series: 'queen_refused_requests_total{job="queen", code="queue_full"}'
        values: 0+60x30
      - series: 'queen_refused_requests_total{job="queen", code="owner_moved"}'
        values: 0 0 5000x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenRefusesRequests", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenRefusesRequests", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenRefusesRequests", alertstate="firing", severity="warning", job="queen", code="queue_full"}'
            value: 1

  - name: QueenCertificateExpires fires two weeks before the end
    interval: 1m
    input_series:
      - series: 'queen_tls_certificate_end_timestamp_seconds{job="queen", instance="a"}'
        values: 1209900x20
      - series: 'queen_tls_certificate_end_timestamp_seconds{job="queen", instance="b"}'
        values: 7776000x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenCertificateExpires", alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertname="QueenCertificateExpires", alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenCertificateExpires", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenStoreAway ignores a short failover
    interval: 1m
    input_series:
      - series: 'queen_store_connected{job="queen", instance="a"}'
        values: 1 1 0x10
      - series: 'queen_store_connected{job="queen", instance="b"}'
        values: 1 1 0 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QueenStoreAway", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenStoreAway", alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenStoreAway", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenNotReplicated ignores a database that never had a standby
    interval: 1m
    input_series:
      - series: 'queen_store_replicated{job="queen", instance="a"}'
        values: 1 1 0x10
      - series: 'queen_store_replicated{job="queen", instance="b"}'
        values: 0x12
    promql_expr_test:
      - expr: ALERTS{alertname="QueenNotReplicated", alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertname="QueenNotReplicated", alertstate="firing"}
        eval_time: 4m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenNotReplicated", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenStoreErrors ignores old errors, and a restart
    interval: 1m
    input_series:
      - series: 'queen_store_errors_total{job="queen", kind="other", instance="a"}'
        values: 0 0 0 1x20
      - series: 'queen_store_errors_total{job="queen", kind="other", instance="b"}'
        values: 7 7 0x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenStoreErrors", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenStoreErrors", alertstate="firing"}
        eval_time: 20m
        exp_samples: []
      - expr: ALERTS{alertname="QueenStoreErrors", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenStoreErrors", alertstate="firing", severity="warning", job="queen", instance="a", kind="other"}'
            value: 1

  - name: QueenDiskLow fires for a small disk and for a large one
    interval: 1m
    input_series:
      - series: 'queen_store_free_bytes{job="queen", instance="a"}'
        values: 500000000x10
      - series: 'queen_store_size_bytes{job="queen", instance="a"}'
        values: 1000000x10
      - series: 'queen_store_free_bytes{job="queen", instance="b"}'
        values: 50000000000x10
      - series: 'queen_store_size_bytes{job="queen", instance="b"}'
        values: 900000000000x10
      - series: 'queen_store_free_bytes{job="queen", instance="c"}'
        values: 50000000000x10
      - series: 'queen_store_size_bytes{job="queen", instance="c"}'
        values: 100000000000x10
    promql_expr_test:
      - expr: ALERTS{alertname="QueenDiskLow", alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDiskLow", alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDiskLow", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1
          - labels: 'ALERTS{alertname="QueenDiskLow", alertstate="firing", severity="warning", job="queen", instance="b"}'
            value: 1

  - name: QueenDiskFillingUp ignores a disk that lasts for days
    interval: 1m
    input_series:
      - series: 'queen_store_free_bytes{job="queen", instance="a"}'
        values: 100000000000-500000000x60
      - series: 'queen_store_free_bytes{job="queen", instance="b"}'
        values: 100000000000-10000000x60
    promql_expr_test:
      - expr: ALERTS{alertname="QueenDiskFillingUp", alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDiskFillingUp", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDiskFillingUp", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenDiskFull fires at once, and ends when there is room
    interval: 1m
    input_series:
      - series: 'queen_store_full{job="queen", instance="a"}'
        values: 0 0 1 1 0
      - series: 'queen_store_full{job="queen", instance="b"}'
        values: 0x4
    promql_expr_test:
      - expr: ALERTS{alertname="QueenDiskFull", alertstate="firing"}
        eval_time: 1m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDiskFull", alertstate="firing"}
        eval_time: 4m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDiskFull", alertstate="firing"}
        eval_time: 2m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDiskFull", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenConsumersBehind fires once for all brokers
    interval: 1m
    input_series:
      - series: 'queen_durable_oldest_message_age_seconds{job="queen", queue="orders", group="billing", instance="a"}'
        values: 0+60x20
      - series: 'queen_durable_oldest_message_age_seconds{job="queen", queue="orders", group="billing", instance="b"}'
        values: 0+60x20
      - series: 'queen_durable_oldest_message_age_seconds{job="queen", queue="orders", group="audit", instance="a"}'
        values: 200x20
      - series: 'queen_durable_oldest_message_age_seconds{job="queen", queue="orders", group="audit", instance="b"}'
        values: 200x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenConsumersBehind", alertstate="firing"}
        eval_time: 6m
        exp_samples: []
      - expr: ALERTS{alertname="QueenConsumersBehind", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenConsumersBehind", alertstate="firing", severity="warning", job="queen", queue="orders", group="billing"}'
            value: 1
    alert_rule_test:
      - alertname: QueenConsumersBehind
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: queen, queue: orders, group: billing}
            exp_annotations:
              summary: A message of orders has waited 10m 0s for billing
              description: See `queen group lag`. Check that the group's consumers run and acknowledge, or add some.

  - name: QueenPartitionFull ignores a partition that is full for a moment
    interval: 1m
    input_series:
      - series: 'queen_durable_full_partitions{job="queen", queue="orders", group="billing"}'
        values: 0 1x10
      - series: 'queen_durable_full_partitions{job="queen", queue="orders", group="audit"}'
        values: 0 1 0 0 0 1 0x5
    promql_expr_test:
      - expr: ALERTS{alertname="QueenPartitionFull", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenPartitionFull", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenPartitionFull", alertstate="firing", severity="warning", job="queen", queue="orders", group="billing"}'
            value: 1

  - name: QueenDeadLetters ignores old ones, and a redrive
    interval: 1m
    input_series:
      - series: 'queen_durable_dead_letters{job="queen", queue="orders", group="billing"}'
        values: 0 0 0 2x30
      - series: 'queen_durable_dead_letters{job="queen", queue="orders", group="audit"}'
        values: 9 9 9 0x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenDeadLetters", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDeadLetters", alertstate="firing"}
        eval_time: 25m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDeadLetters", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDeadLetters", alertstate="firing", severity="warning", job="queen", queue="orders", group="billing"}'
            value: 1

  - name: QueenTransactionHangs ignores short transactions
    interval: 1m
    input_series:
      - series: 'queen_kafka_oldest_transaction_age_seconds{job="queen", instance="a"}'
        values: 0+60x10
      - series: 'queen_kafka_oldest_transaction_age_seconds{job="queen-2", instance="b"}'
        values: 30x10
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTransactionHangs", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTransactionHangs", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTransactionHangs", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenTransactionTimeouts ignores old timeouts
    interval: 1m
    input_series:
      - series: 'queen_kafka_transaction_timeouts_total{job="queen", instance="a"}'
        values: 0 0 0 1x30
      - series: 'queen_kafka_transaction_timeouts_total{job="queen-2", instance="b"}'
        values: 4x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTransactionTimeouts", alertstate="firing"}
        eval_time: 2m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTransactionTimeouts", alertstate="firing"}
        eval_time: 25m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTransactionTimeouts", alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTransactionTimeouts", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenEphemeralMemoryHigh fires earlier in a cluster
    interval: 1m
    input_series:
      - series: 'queen_ephemeral_bytes{job="queen", instance="a"}'
        values: 95x10
      - series: 'queen_ephemeral_max_bytes{job="queen", instance="a"}'
        values: 100x10
      - series: 'queen_mesh_members{job="queen", instance="a"}'
        values: 1x10
      - series: 'queen_ephemeral_bytes{job="queen", instance="b"}'
        values: 70x10
      - series: 'queen_ephemeral_max_bytes{job="queen", instance="b"}'
        values: 100x10
      - series: 'queen_mesh_members{job="queen", instance="b"}'
        values: 3x10
      - series: 'queen_ephemeral_bytes{job="queen", instance="c"}'
        values: 70x10
      - series: 'queen_ephemeral_max_bytes{job="queen", instance="c"}'
        values: 100x10
      - series: 'queen_mesh_members{job="queen", instance="c"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QueenEphemeralMemoryHigh", alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertname="QueenEphemeralMemoryHigh", alertstate="firing"}
        eval_time: 6m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenEphemeralMemoryHigh", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1
          - labels: 'ALERTS{alertname="QueenEphemeralMemoryHigh", alertstate="firing", severity="warning", job="queen", instance="b"}'
            value: 1

  - name: QueenEphemeralDrops ignores a single drop
    interval: 1m
    input_series:
      - series: 'queen_ephemeral_dropped_total{job="queen", cause="bounds"}'
        values: 0+5x30
      - series: 'queen_ephemeral_dropped_total{job="queen", cause="ttl"}'
        values: 0 0 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenEphemeralDrops", alertstate="firing"}
        eval_time: 5m
        exp_samples: []
      - expr: ALERTS{alertname="QueenEphemeralDrops", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenEphemeralDrops", alertstate="firing", severity="warning", job="queen", cause="bounds"}'
            value: 1

  - name: QueenSpoolUnhealthy fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_spool_healthy{job="queen", instance="a"}'
        values: 1x9 0x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSpoolUnhealthy", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSpoolUnhealthy", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSpoolUnhealthy", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenSpoolWaits fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_spool_pending_messages{job="queen", instance="a"}'
        values: 0x9 7x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSpoolWaits", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSpoolWaits", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSpoolWaits", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenSpoolSetAside fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_spool_failed_files{job="queen", instance="a"}'
        values: 0x9 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenSpoolSetAside", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenSpoolSetAside", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenSpoolSetAside", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenTimersLate fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_timers_overdue_seconds{job="queen", instance="a"}'
        values: 0.2x9 90x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTimersLate", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTimersLate", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTimersLate", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenTimersDead fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_timers_dead_total{job="queen", instance="a"}'
        values: 0x19 1x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTimersDead", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTimersDead", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTimersDead", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenLocksLost fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_lock_ops_total{job="queen", instance="a", op="renew", result="rejected"}'
        values: 0x9 1+1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenLocksLost", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenLocksLost", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenLocksLost", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenEncryptionKeyMissing fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_encryption_keys_missing{job="queen", instance="a"}'
        values: 0x9 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenEncryptionKeyMissing", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenEncryptionKeyMissing", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenEncryptionKeyMissing", alertstate="firing", severity="critical", job="queen", instance="a"}'
            value: 1

  - name: QueenCompactionFails fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_compaction_failing_partitions{job="queen", instance="a"}'
        values: 0x9 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenCompactionFails", alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: ALERTS{alertname="QueenCompactionFails", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenCompactionFails", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenTierStuck fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_tier_phase{job="queen", instance="a", phase="moving"}'
        values: 1x19 0x30
      - series: 'queen_tier_phase{job="queen", instance="a", phase="failing"}'
        values: 0x19 1x9 0 1x19
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTierStuck", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTierStuck", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTierStuck", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenTierRefused fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_tier_phase{job="queen", instance="a", phase="failing"}'
        values: 1x19 0x30
      - series: 'queen_tier_phase{job="queen", instance="a", phase="refused"}'
        values: 0x19 1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTierRefused", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTierRefused", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTierRefused", alertstate="firing", severity="critical", job="queen"}'
            value: 1

  - name: QueenTierLocalSizeHigh fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_tier_local_bytes{job="queen", instance="a"}'
        values: 1100x19 1500x30
      - series: 'queen_tier_local_bytes_max{job="queen", instance="a"}'
        values: 1000x50
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTierLocalSizeHigh", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTierLocalSizeHigh", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTierLocalSizeHigh", alertstate="firing", severity="warning", job="queen"}'
            value: 1

  - name: QueenTierObjectLost fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_tier_read_errors_total{job="queen", instance="a", reason="unavailable"}'
        values: 0+1x50
      - series: 'queen_tier_read_errors_total{job="queen", instance="a", reason="missing"}'
        values: 0x29 1x20
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTierObjectLost", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTierObjectLost", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTierObjectLost", alertstate="firing", severity="critical", job="queen", reason="missing"}'
            value: 1

  - name: QueenDirectWritesFallBack fires for a lasting fallback, and not for that of a failover
    interval: 1m
    input_series:
      - series: 'queen_tier_direct_fallbacks_total{job="queen", instance="a"}'
        values: 0x10 100 200 300x6 400+100x30
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertname="QueenDirectWritesFallBack", alertstate="firing"}[19m])
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenDirectWritesFallBack", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenDirectWritesFallBack", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1

  - name: QueenTierReadsFail fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_tier_read_errors_total{job="queen", instance="a", reason="unavailable"}'
        values: 0x15 1x3 2+1x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenTierReadsFail", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenTierReadsFail", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenTierReadsFail", alertstate="firing", severity="warning", job="queen", instance="a", reason="unavailable"}'
            value: 1

  - name: QueenStoreConflicts fires only after the change
    interval: 1m
    input_series:
      - series: 'queen_store_conflicts_total{job="queen", instance="a"}'
        values: 0+600x19 18000+6000x30
    promql_expr_test:
      - expr: ALERTS{alertname="QueenStoreConflicts", alertstate="firing"}
        eval_time: 19m
        exp_samples: []
      - expr: ALERTS{alertname="QueenStoreConflicts", alertstate="firing"}
        eval_time: 40m
        exp_samples:
          - labels: 'ALERTS{alertname="QueenStoreConflicts", alertstate="firing", severity="warning", job="queen", instance="a"}'
            value: 1
