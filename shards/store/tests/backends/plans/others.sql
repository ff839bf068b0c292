-- Rows that the jobs of the test have no business with, `count` of each kind, in the tenant of the jobs. There is a queue
-- with many partitions, `wide`, and one of those has many segments and dead letters.
\set tenant '''01010101-0101-0101-0101-010101010101''::uuid'
\set now '(extract(epoch FROM now() - interval ''1 h'') * 1000000)::int8'
CREATE TEMPORARY VIEW other AS SELECT n, md5('queue' || n)::uuid AS queue, md5('partition' || n)::uuid AS partition,
    :tenant AS tenant, :now + n AS us FROM generate_series(1, :count) n;
INSERT INTO queen.queue (id, tenant, name, namespace, task, created_us, changed_us, retains, options)
    SELECT queue, tenant, CASE n WHEN 1 THEN 'wide' ELSE 'other-' || n END, '', '', us, us, false, '{}' FROM other
    ON CONFLICT DO NOTHING;
INSERT INTO queen.partition (id, queue_id, name, created_us, changed_us)
    SELECT partition, md5('queue1')::uuid, n::text, us, us FROM other
    UNION ALL SELECT md5('only' || n)::uuid, queue, 'only', us, us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.segment (partition_id, base, next, stamp_us, ahead_us, hashes, data)
    SELECT partition, 0, 1, us, 0, ''::bytea, ''::bytea FROM other
    UNION ALL SELECT md5('partition2')::uuid, n, n + 1, us, 0, '', '' FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.cursor (partition_id, group_name, version, next, run_end, retries, consumed)
    SELECT partition, 'g', 1, 0, 0, 0, 0 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.queue_group (queue_id, group_name, mode, from_us, created_us, conflation)
    SELECT queue, 'g', 'all', 0, us, false FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.first_pop (tenant, group_name, scope, queue, first_us, seen_us)
    SELECT tenant, 'other', n, 'other-' || n, us, us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.group_change SELECT queue, 'g', us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.queue_key SELECT queue, 7, us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.dead_letter (id, partition_id, at_offset, group_name, transaction_id, error, retries, record, failed_us)
    SELECT queue, md5('partition2')::uuid, n, 'g', n::text::bytea, '', 0, '', us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.key_value (tenant, namespace, key, version, value, expires_us, updated_us)
    SELECT tenant, 'n', prefix || n, 1, '1', us * 2, us FROM other, unnest('{a,z}'::text[]) prefix ON CONFLICT DO NOTHING;
INSERT INTO queen.key_value (tenant, namespace, key, version, value, updated_us)
    SELECT tenant, 'queen-kafka', 'qk:group:other:gone:' || n, 1, '{"offset":1}', us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.receipt SELECT tenant, queue, us * 2 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.trace (id, tenant, partition_id, hash, transaction_id, event, data, created_us)
    SELECT queue, tenant, partition, n, '', 'info', '', us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.trace_name SELECT tenant, 'other', number FROM queen.trace ON CONFLICT DO NOTHING;
INSERT INTO queen.kafka_group (tenant, name, fence, state, members, generation, protocol_type, written_us)
    SELECT tenant, 'other-' || n, 0, 'Empty', 0, 0, '', us FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.kafka_snapshot_change SELECT tenant, 'other-' || n, 0, '' FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.durable_usage SELECT queue, 1, 1, 1 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.aborted_range SELECT md5('partition2')::uuid, :count + n, 0, n, 0 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.kafka_transaction (tenant, name, version, producer_id, epoch, has_timed_out, marker_id, marker_epoch,
        serial, state, timeout_ms, started_us, written_us, partitions, group_names)
    SELECT tenant, ('other-' || n)::bytea, 1, n, 0, false, 0, 0, 1, 'committed', 1, us, us, '[]', '[]' FROM other
    ON CONFLICT DO NOTHING;
INSERT INTO queen.kafka_staged_offset (tenant, group_name, queue_id, partition_index, transactional_id, serial, next,
        leader_epoch, metadata)
    SELECT tenant, 'staged-' || n, queue, 0, ('other-' || n)::bytea, 1, 0, -1, '' FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.timer (target, due_us, broker, written_us, deliver_us, created_us, attempts, bytes, tenant, queue, key,
        partition_name, transaction_id, payload)
    SELECT n % 2, us * 2, 1, us, us * 2, us, 0, 2, tenant, 'wide', n::text, 'p', 't', '1' FROM other;
INSERT INTO queen.access_head SELECT tenant, 50000, 1, false FROM other UNION ALL SELECT queue, 1, 1, false FROM other
    ON CONFLICT DO NOTHING;
INSERT INTO queen.access_entry SELECT tenant, n, sha256(n::text::bytea), n % 2 = 0, '{}' FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.stream_query SELECT queue, queue, 'other', 'wide', 'h', 1 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.stream_state SELECT partition, md5('queue1')::uuid, 'k'::bytea, NULL::int8, us, 1, '1'::bytea FROM other
    UNION ALL SELECT md5('partition2')::uuid, queue, 'k', NULL, us, 1, '1' FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.shelf SELECT n, partition, 'other', us * 2 FROM other ON CONFLICT DO NOTHING;
INSERT INTO queen.shelved SELECT 0, n, us + n, 1, 0 FROM other ON CONFLICT DO NOTHING;
-- Objects in any other state would keep the jobs from turning bodiesApart off.
INSERT INTO queen.object SELECT 1000 + n, n, 'condemned', 1, 1, us FROM other ON CONFLICT DO NOTHING;
