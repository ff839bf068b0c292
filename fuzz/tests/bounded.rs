//! Bounded runs of the fuzz targets: seeds, changed by a seeded generator.

use std::{
    env, fs,
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
};

use queen_model::homes::{HomeAnswer, HomeAsk};
use queen_testing::Random;

/// One of the seeds with up to six changes: changed bytes, inserted words of the format, and copied pieces of itself
/// and of other seeds.
fn mutated(random: &mut Random, seeds: &[&[u8]], words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = seeds[random.below(seeds.len())].to_vec();
    for _ in 0..random.below(7) {
        let at = random.below(bytes.len() + 1);
        let end = at + random.below(bytes.len() - at + 1).min(16);
        match random.below(6) {
            0 if at < bytes.len() => bytes[at] = random.next_u64() as u8,
            1 if at < bytes.len() => bytes[at] ^= 1 << random.below(8),
            2 => drop(bytes.drain(at..end)),
            3 => {
                let piece = bytes[at..end].to_vec();
                bytes.splice(at..at, piece);
            }
            4 => {
                let other = seeds[random.below(seeds.len())];
                bytes.truncate(at);
                bytes.extend_from_slice(&other[random.below(other.len() + 1)..]);
            }
            _ => {
                let word = words[random.below(words.len())];
                bytes.splice(at..at, word.iter().copied());
            }
        }
    }
    bytes
}

fn run(target: fn(&[u8]), seeds: &[&[u8]], words: &[&[u8]]) {
    run_cases(2_000, target, seeds, words);
}

/// Writes a seed into the directory `QUEEN_FUZZ_SEEDS`, from which `./test --full fuzz` starts libFuzzer.
fn export(seed: &[u8]) {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    if let Some(directory) = env::var_os("QUEEN_FUZZ_SEEDS") {
        fs::write(Path::new(&directory).join(COUNT.fetch_add(1, Ordering::Relaxed).to_string()), seed).unwrap();
    }
}

fn run_cases(cases: u64, target: fn(&[u8]), seeds: &[&[u8]], words: &[&[u8]]) {
    for seed in seeds {
        target(seed);
        export(seed);
    }
    for seed in queen_testing::seeds(cases) {
        let bytes = mutated(&mut Random::new(seed), seeds, words);
        let outcome = std::panic::catch_unwind(|| target(&bytes));
        assert!(outcome.is_ok(), "seed {seed}: {:?}", String::from_utf8_lossy(&bytes));
    }
}

#[test]
fn http_requests_do_not_depend_on_how_the_bytes_are_split() {
    run(
        queen_fuzz::http,
        &[
            b"GET /a?b HTTP/1.1\r\nhost: h\r\nx-queen-tenant: t\r\n\r\n",
            b"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\nabcdGET / HTTP/1.0\r\n\r\n",
            b"POST / HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\n\r\n3;x\r\nabc\r\n0A\r\n0123456789\r\n0\r\na: b\r\n\r\n",
            b"\r\n\r\nDELETE http://h/p HTTP/1.1\r\nhost: h\r\nconnection: close\r\nauthorization: x\r\n\r\n",
        ],
        &[b"\r\n", b"\n", b"\r", b"HTTP/1.1", b"HTTP/2", b"content-length: 1\r\n", b"host: h\r\n", b": ", b" ", b"\t", b"\0",
          b"transfer-encoding: chunked\r\n", b"ffffffffffffffff", b"0\r\n\r\n", b"xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"],
    );
}

/// Pieces of JSON at the edges of its grammar.
const JSON_WORDS: &[&[u8]] = &[
    b"{",
    b"}",
    b"[",
    b"]",
    b",",
    b":",
    b"\"",
    b"\\",
    b"\\u",
    b"\\ud800",
    b"\\udc00",
    b"\\u0041",
    b"null",
    b"true",
    b"-",
    b"0",
    b"01",
    b"1.",
    b".5",
    b"1e999",
    b"E+",
    b" ",
    b"\n",
    b"\x0b",
    b"\0",
    b"\xff",
    b"\xc3\xa9",
    b"\xed\xa0\x80",
    b"\xef\xbb\xbf",
    b"[[[[[[[[",
    b"]]]]]]]]",
    b"\"aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\"",
];

#[test]
fn the_json_validator_accepts_exactly_what_serde_json_accepts() {
    run(
        queen_fuzz::json,
        &[
            br#"{"a":[1,-2.5e+10,true,false,null,"x\"\\\/\b\f\n\r\t\u0041"],"b":{"c":{}}}"#,
            b" [ 0 , [ ] , { } , \"\xc3\xa9\xf0\x9f\x98\x80\" ] \n",
            br#""plain text that is longer than a block of thirty-two bytes, for the scan""#,
            b"-0.0e-0",
        ],
        JSON_WORDS,
    );
}

#[test]
fn an_accepted_push_has_the_spans_that_serde_json_reads() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"queue\":\"r\","[..],
            b"\"partition\":null,",
            b"\"messages\":[],",
            b"{\"payload\":1},",
            b"\"payload\":2,",
            b"\"x\":3,",
        ],
    ]
    .concat();
    run(
        queen_fuzz::push_body,
        &[
            br#"{"queue":"presence","partition":"room-7","messages":[{"payload":{"user":"ada","typing":true}}]}"#,
            br#" { "messages" : [ { "payload" : 1e999 } , { "x" : [ ] , "payload" : "\ud800" } ] , "queue" : "\u0071" } "#,
            br#"{"queue":"q","partition":null,"messages":[]}"#,
        ],
        &words,
    );
}

#[test]
fn an_accepted_exchange_is_what_serde_json_reads() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"pushes\":["[..],
            b"\"pop\":{\"queue\":\"q\"},",
            b"\"acks\":null,",
            b"{\"queue\":\"r\",\"messages\":[{\"payload\":1}]},",
            b"\"messages\":[],",
            b"\"batch\":7,",
            b"\"wait\":true,",
            b"\"timeout\":1,",
            b"\"payload\":2,",
        ],
    ]
    .concat();
    run(
        queen_fuzz::exchange_body,
        &[
            br#"{"acks":{"queue":"q","acks":[{"id":"e:1"}]},"pushes":[{"queue":"a","messages":[{"payload":1}]},{"queue":"b","messages":[]}],"pop":{"queue":"q","wait":true}}"#,
            br#"{"queue":"rpc","payload":{"n":1e999},"timeout":5000,"replyTo":"_inbox.x"}"#,
            br#"{"queue":"rpc","payload":1,"deadline":50,"failFast":true,"headers":{"a":"b"}}"#,
            br#"{"queue":"_inbox.x","messages":[{"error":{"code":"c","message":"m"}},{"payload":1,"headers":{}}]}"#,
            br#"{"requests":[{"id":1,"queue":"a","payload":[1]},{"payload":2,"queue":"b","id":0}],"cancel":[7,8],"pipelined":true}"#,
            br#"{"pushes":null,"pop":{"queue":"q","batch":10001,"wait":false,"autoAck":true}}"#,
        ],
        &words,
    );
}

#[test]
fn a_password_changes_nothing_else_of_a_connection_string() {
    run(
        queen_fuzz::connection_string,
        &[b"postgres://u:p@a:1,[::1]/d?sslmode=require&options=-c%20a%3Db", b"host=h port = 1 password='a \\' b'"],
        &[b"@", b":", b"/", b"?", b"&", b"=", b",", b"[", b"]", b"%", b"'", b"\\", b" ", b"host=", b"\xc3\xa9", b"\0"],
    );
}

#[test]
fn a_key_of_a_facade_has_one_spelling_and_keeps_its_meaning() {
    run(
        queen_fuzz::facade_key,
        &[
            b"qk:group:a%20b:orders:7\n{\"offset\":41,\"metadata\":\"m\",\"ts\":1}",
            b"qk:groups:a%C3%A9\n{\"pt\":\"consumer\",\"ts\":1}",
            b"qk:live:g\n{\"v\":1,\"members\":2,\"state\":\"Stable\",\"generation\":3,\"freshMs\":45000}",
            b"qk:topiccfg:t\n{\"qid\":\"0190a0b0-0000-7000-8000-000000000000\",\"partitions\":8}",
        ],
        &[b"%", b"%3A", b"~", b":", b"null", b"-2", b"\xc3\xa9"],
    );
}

#[test]
fn any_output_of_a_child_gives_short_and_plain_lines() {
    run(
        queen_fuzz::child_output,
        &[b"\x1b[1;31ma\x1b[0m\tb\r\n\x1b]0;title\x07c\n", &[0xff; 5000]],
        &[b"\x1b", b"\x1b[", b"\x1b]", b"\xc2\x9b", b"\n"],
    );
}

#[test]
fn only_what_was_sealed_opens_and_it_opens_as_it_was() {
    let trailer = b"\x99\x2a\x19\x54sixteen of salt.counter.sixteen of a tag";
    let (body, bytes) = ([b"\x01\x80\x03abc", &trailer[..]].concat(), [b"\xff\xffabc", &trailer[..]].concat());
    let seeds: &[&[u8]] = &[&body, &bytes, b"\x01\x00\x05\x00\x03abc", &[b'a'; 64]];
    run_cases(1_000, queen_fuzz::sealed, seeds, &[b"\0\0\0\0", b"\x80", b"\x81", b"\xc0", b"\xff\xff", b" "]);
}

#[test]
fn references_to_bodies_keep_their_meaning_when_they_are_stored_again() {
    run(
        queen_fuzz::reference,
        &[b"\x02\x02\xac\x02\x80\x20checksum", b"\x01\x02\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01checksum"],
        &[b"\0", b"\x80", b"\xff\xff\xff\xff"],
    );
}

#[test]
fn the_rows_of_frames_keep_their_meaning_when_they_are_stored_again() {
    let (id, reference) = (&[1; 16][..], b"\x01\x04\x0c\x01\x02\x01\0checksum");
    let append = [b"\x01", id, id, b"\0\x01\0\0\x05\x01\x04\x01h\0\x01t\0\x01\x01\x01\0\x01\x07\0\x01\x02"].concat();
    let cursor = [b"\x01", id, b"\x01g\x01\x02\x03\x01\0\x01\x01\x01", id, b"\0\x09\0\0\0\0\x02\x01\x01\x01"].concat();
    let letter = [b"\x01\0", id, id, b"\0\x01g\x01t\x01e\0\x01r"].concat();
    let frame = |rows: &[u8]| {
        assert!(queen_store::journal_frame::Rows::decode(rows).is_some());
        [&[rows.len() as u8, 9], rows, b"body"].concat()
    };
    let all = [&append[..], &cursor, &letter, b"\x01", reference].concat();
    let with_spans = [&all[..], b"\0\x01\x06\x01\x01\x01\0\0\0"].concat();
    run(
        queen_fuzz::journal_frame,
        &[&frame(b"\0\0\0\0"), &frame(&[&append[..], b"\0\0\x01\0"].concat()), &frame(&all), &frame(&with_spans)],
        &[b"\0", b"\x01", b"\x80", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"],
    );
}

#[test]
fn a_spool_finds_its_records_around_any_bytes_and_keeps_their_pushes() {
    run(
        queen_fuzz::spool_file,
        &[
            b"sixteen of bytes\x02\x01q\x01p\x00\x02\x00\x02{}\x02\x01t\x011\x01r\x00\x01the time\x01\x80\x02\x02me\x010",
            b"QSPL\x01\0\0\0\x01\0\0\0\x04\0\0\0body sumhead sumbody",
            b"0000000001-00000000000000ff-000000000000000000000000000000ab.spool",
        ],
        &[b"\0", b"\x80", b"\xff\xff\xff\xff", b"QSPL"],
    );
}

#[test]
fn only_the_right_proof_with_the_nonce_of_its_exchange_logs_in() {
    run(
        queen_fuzz::scram,
        &[
            b"n,,n=a=3Dn,r=xy\nc=biws,r=@",
            b"y,a=a=3Dn,n=a=3Dn,r=xy,more=1\nc=biws,r=xy@,more=2",
            b"n,,n=bob,r=z\nc=biws,r=@,p=AAAA",
        ],
        &[
            b",",
            b"=",
            b"=2C",
            b"@",
            b"xy",
            b",p=",
            b",tokenauth=true",
            b".00000000-0000-0000-0000-000000000001",
            b"\xc3\xab",
        ],
    );
}

#[test]
fn a_name_in_a_certificate_cannot_pass_for_other_attributes() {
    run(queen_fuzz::subject, &[b"ann", b" a,O=b+c\\00 "], &[b",", b"\\", b"\0", b"00", b" ", b"\r", b"#", b"\xc3\xab"]);
}

#[test]
fn the_rust_client_reads_the_same_responses_however_they_arrive() {
    let seeds: &[&[u8]] = &[
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2;x\r\n{}\r\n0\r\na: b\r\n\r\nHTTP/1.1 204 \r\n\r\n",
        b"HTTP/1.1 100 \r\n\r\nHTTP/1.1 503 \r\nretry-after: 1\r\ncontent-length: 2\r\n\r\n{}HTTP/1.0 200 \r\n\r\nrest",
    ];
    run(queen_fuzz::client_response, seeds, &[b"\r\n", b"0", b"fffffffffffffff", b"connection: close\r\n"]);
}

#[test]
fn the_target_of_a_queue_means_the_same_when_it_is_written_again() {
    run(
        queen_fuzz::sla,
        &[b"99.9% within 5ms", b"5 % replied within 0.25 h"],
        &[b"9", b"0000000000", b".", b" ", b"min"],
    );
}

#[test]
fn spans_keep_their_meaning_when_they_are_stored_again() {
    run(
        queen_fuzz::spans,
        &[b"\x02\x05\x02\0\0\0\x01\x01\x03\0\x02\x80\x01", b"\x01\0\x09\0\x01\x030123456789abcdef\x7e\x3c"],
        &[b"\0", b"\x01", b"\xff\xff\xff\xff"],
    );
}

#[test]
fn requests_and_answers_of_homes_stay_the_same_when_they_are_sent_again() {
    let push = b"\x01tenant-sixteen-b\x01\x01q\x01p\x03\0\x011\0\0\0\x07\x02\x01\x04\0\0\0\0";
    let pop = b"\x02tenant-sixteen-b\0\x01q\x01g\x01\0\x01\x64\0\0\x01\x01\0\0\0\0\0\x07\x02\0\x01\x01\0\x03\0\0";
    let popped =
        b"\x02tenant-sixteen-b\x01g\0\x01\x01q\x01ppartition-id-16b\x01\0\0\0\0\0\0\x01\x05\x02\x03\0\x011\0\0\0\0\0";
    assert!(HomeAsk::read(push).and(HomeAsk::read(pop)).and(HomeAnswer::read(popped)).is_some());
    run(queen_fuzz::homes, &[push, pop, popped, b"\x03\x01\0\0\0\0\x01"], &[b"\0", b"\x01", b"\xff\xff\xff\xff\x0f"]);
}

#[test]
fn counts_of_expired_leases_keep_their_meaning_when_they_are_stored_again() {
    run(
        queen_fuzz::expiries,
        &[b"\x03\x02\x80\x01\x01", b"\x01\x04\x02\x03\x03\x02\x04\x01"],
        &[b"\0", b"\xff\xff\xff\xff"],
    );
}

#[test]
fn typed_input_is_read_as_its_oracles_read_it() {
    run(
        queen_fuzz::typed_input,
        &[b"{\n \"a\": [1,\n \"]\\\"\"]\n}\r\n2\n\n[\n]", b"1.5GiB", b"1h 30M", b"1_000", b"18446744073709551615"],
        &[b"\n", b"\r", b",", b".", b"{", b"]", b"\"", b"k", b"\xef\xbb\xbf", b"\xc3\xa9", b"\0", b"99999999999"],
    );
}

#[test]
fn an_id_is_rendered_as_it_was_read() {
    run(
        queen_fuzz::message_id,
        &[
            b"e:624f5af82b58223f:room-1:0",
            b"e:0000000000000001:a:b.c:18446744073709551615.4294967295",
            b"e:ffffffffffffffff::1.2",
            b"_inbox.1a22af92e9b69b56.3.70.1000000",
        ],
        &[b":", b".", b"e:", b"0", b"1", b"+", b"-", b"F", b"18446744073709551616", b"4294967296", b"\xc3\xa9", b"\0"],
    );
}

#[test]
fn an_accepted_durable_push_is_what_serde_json_reads() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"queue\":\"r\","[..],
            b"\"partition\":null,",
            b"\"partition\":\"\",",
            b"\"transactionId\":\"t\",",
            b"{\"queue\":\"q\",\"payload\":1},",
            b"\"payload\":2,",
            b"\"items\":[],",
        ],
    ]
    .concat();
    run(
        queen_fuzz::durable_push_body,
        &[
            br#"{"items":[{"queue":"orders","payload":{"n":1.50},"partition":"p","transactionId":"t-1"}]}"#,
            br#"{"items":[{"headers":{"Type":"pa\u0069d","a\"b" : "\\","":""},"queue":"q","payload":1}]}"#,
            br#" { "items" : [ { "payload" : 1e999 , "queue" : "\u0071" } , { "queue":"a b/c:\u00e9","payload":null } ] } "#,
            br#"{"x":[],"items":[]}"#,
        ],
        &words,
    );
}

#[test]
fn an_accepted_binary_body_has_only_messages_that_a_json_push_could_have() {
    let frames = b"\x16\0\0\0\0ABCDEFGHIJKLMNOP\x01\0t{}\x17\0\0\0\0ABCDEFGHIJKLMNOP\x01\0u 1 ";
    // In a zstd frame of one block that is not compressed.
    let groups = [&b"\x01\0\0\0\x01\0q\0\0\x02\0\0\0\x3e\0\0\0\x28\xb5\x2f\xfd\x20\x35\xa9\x01\0"[..], frames].concat();
    run(
        queen_fuzz::binary_body,
        &[
            b"QPB1\0\x01\0\0\0\x01\0q\x01\0p\x02\0\0\0\x01\0\0\x001\x07\0\0\0{\"a\":1}",
            b"QPB1\x04\x02\0\0\0\x01\0q\0\0\x01\0\0\0\x01\0t\x04\0\0\0null\x01\0r\0\0\x01\0\0\0\0\0\x02\0\0\0[]",
            &[&b"\x02"[..], frames].concat(),
            &[&b"QPB1\x08"[..], &groups].concat(),
            &[&b"QTB1\x02\x1f\0\0\0{\"operations\":[{\"type\":\"ack\"}]}"[..], &groups].concat(),
        ],
        &[JSON_WORDS, &[&b"\0\0\0\0"[..], b"\xff\xff\xff\xff", b"\x28\xb5\x2f\xfd"]].concat(),
    );
}

#[test]
fn the_bodies_of_streams_are_what_serde_json_reads() {
    run(
        queen_fuzz::stream_bodies,
        &[
            br#"{"name":"n","source_queue":"s","sink_queue":"o","config_hash":"h","reset":true}"#,
            br#"{"query_id":"q","partition_id":"p","keys":["k"],"key_prefix":"k","ripe_at_or_before":5}"#,
            br#"{"query_id":"q","partition_ids":["p"],"lease_seconds":30,"untouched_for_ms":1,"after":"p","limit":10}"#,
            br#"{"query_id":"q","partition_id":"p","state_ops":[{"type":"upsert","key":"k","value":{"windowEnd":1}},{"type":"delete","key":"l"}]}"#,
            br#"{"query_id":"q","partition_id":"p","push_items":[{"queue":"o","payload":1},{}],"ack":{"leaseId":"l","count":1}}"#,
        ],
        &[JSON_WORDS, &[&b"\"query_id\":\"r\","[..], b"\"key\":\"m\",", b"\"state_ops\":[],", b"18446744073709551615"]].concat(),
    );
}

#[test]
fn the_other_durable_bodies_are_what_serde_json_reads() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"queue\":\"q\","[..],
            b"\"transactionId\":\"t\",",
            b"\"acknowledgments\":[{}],",
            b"\"consumerGroup\":\"g\",",
            b"\"options\":{},",
            b"\"leaseTime\":\"7\",",
            b"\"seconds\":5,",
            b"\"entries\":[],",
            b"\"offset\":1,",
            b"\"since\":\"2026-11-30\",",
            b"\"limit\":0,",
            b"\"ifAbsent\":true,",
            b"\"atTimestamp\":\"max\",",
            b"\"watch\":{\"queue\":\"q\"},",
            b"18446744073709551615",
        ],
    ]
    .concat();
    run(
        queen_fuzz::durable_bodies,
        &[
            br#"{"transactionId":"t","partitionId":"p","status":"failed","leaseId":"l","consumerGroup":"g","error":"e"}"#,
            br#"{"acknowledgments":[{"transactionId":"a"},{"status":null,"error":"\ud83d\ude00"}],"consumerGroup":"g"}"#,
            br#"{"seconds":120}"#,
            br#"{"queue":"q","namespace":"n","options":{"leaseTime":5,"ttl":"12","deadLetterQueue":false,"task":null}}"#,
            br#"{"queue":"q","mode":"replace","leaseTime":60,"minPopWaitTime":-5}"#,
            br#"{"entries":[{"queue":"q","partition":7,"offset":0,"maxBytes":1}],"maxWaitMs":100,"minBytes":1}"#,
            br#"{"entries":[{"queue":"q","since":"2026-11-30T02:47:04.278123Z","after":"c","limit":10}]}"#,
            br#"{"entries":[{"queue":"q","atTimestamp":17}],"missing":"empty","positions":true,"ifQueueIds":{"q":"i"}}"#,
            br#"{"watch":{"queue":"q","since":"1-2-3-4"},"maxWaitMs":100}"#,
            br#"{"queue":"q","ifQueueId":"i","ifOptions":{},"options":{"kafkaWidth":8,"kafkaConfigs":{"a":"b","c":null}}}"#,
            br#"{"ifQueueId":"i","partitions":[{"partition":5,"offset":7},{"partitionId":"p","offset":"end"}]}"#,
        ],
        &words,
    );
}

#[test]
fn accepted_calls_on_locks_and_timers_are_what_serde_json_reads() {
    let words: &[&[u8]] = &[
        b"\"op\":\"cancel\",",
        b"\"op\":\"get\",",
        b"\"name\":\"n\",",
        b"\"limit\":1024,",
        b"\"slot\":1023,",
        b"\"owner\":null,",
        b"\"delayMs\":-1e300,",
        b"\"partition\":\"p\",",
        b"\"_x\":1,",
    ];
    run(
        queen_fuzz::lock_and_timer_bodies,
        &[
            br#"{"operations":[{"op":"acquire","name":"a\u00e9","ttlSeconds":30,"owner":"me","limit":3},{"op":"get","name":"b"}]}"#,
            br#"[{"op":"renew","name":"a","token":7,"ttlSeconds":1,"slot":2},{"op":"release","name":"b","token":9}]"#,
            br#"[{"op":"schedule","queue":"q","timerKey":"a/b","delayMs":1.5,"txn":"t","payload":"e30="}]"#,
            br#"{"timers":[{"op":"cancel","queue":"q","timerKey":"k","txn":"t"}],"kv":true,"timersFire":false}"#,
            br#"{"timers":[{"op":"reschedule","queue":"q","timerKey":"k","delayMs":0,"txn":"t","payload":""}]}"#,
        ],
        &[JSON_WORDS, words].concat(),
    );
}

#[test]
fn accepted_transactions_and_calls_on_keys_are_what_serde_json_reads() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"type\":\"push\","[..],
            b"\"type\":\"ack\",",
            b"\"queue\":\"q\",",
            b"\"items\":[{\"queue\":\"r\"}],",
            b"\"transactionId\":\"\",",
            b"\"payload\":null,",
            b"\"op\":\"get\",",
            b"\"op\":\"getMany\",",
            b"\"key\":\"k\",",
            b"\"keys\":[\"k\"],",
            b"\"value\":1.50,",
            b"\"forever\":true,",
            b"\"expect\":0,",
            b"\"kv\":[],",
        ],
    ]
    .concat();
    run(
        queen_fuzz::transaction_bodies,
        &[
            br#"{"operations":[{"type":"push","items":[{"queue":"q","payload":{"n":1.50},"traceId":"t"}]},{"type":"ack","transactionId":"t","partitionId":"p","leaseId":"l"}],"requiredLeases":["l",""]}"#,
            br#"{"kv":[{"op":"putIfAbsent","ns":"n","key":"a\u00e9","value":[1],"ttlSeconds":60,"required":true}],"operations":[{"type":"push","queue":"q","data":7}]}"#,
            br#"{"operations":[{"op":"getPrefix","ns":"n","prefix":"p","limit":5,"after":"pa"},{"op":"getMany","ns":"n","keys":["a","b"]}]}"#,
            br#"[{"op":"incr","ns":"n","key":"k","delta":0.5,"max":3,"forever":true},{"op":"check","ns":"n","key":"k","expect":7}]"#,
        ],
        &words,
    );
}

#[test]
fn accepted_durable_queries_are_in_range_and_timestamps_are_written_as_read() {
    run(
        queen_fuzz::durable_query,
        &[
            b"batch=5&partitions=-1&wait=true&timeout=2000&consumerGroup=g+1&subscriptionMode=all&leaseSeconds=7",
            b"subscriptionFrom=2026-11-30T02%3A47%3A04Z&conflation=true&autopilot=true&namespace=n&task=t",
            b"2026-11-30T02:47:04.278123+02:00",
            b"0000-01-01",
            b"9999-12-31 23:59:60",
        ],
        &[
            b"&",
            b"=",
            b"%",
            b"+",
            b"-",
            b"true",
            b"autoAck=true",
            b"0",
            b"9",
            b"18446744073709551616",
            b"T",
            b":",
            b".",
            b"Z",
            b"-23:59",
            b"\xff",
        ],
    );
}

#[test]
fn a_token_is_accepted_only_if_it_is_signed_and_valid_now() {
    let words = [
        JSON_WORDS,
        &[
            &b"\"exp\":1764478021,"[..],
            b"\"nbf\":1764478081.5,",
            b"\"aud\":[\"a\",1],",
            b"\"roles\":[\"admin\"],",
            b"\"tenant_id\":\"00000000-0000-0000-0000-000000000001\",",
            b"\"alg\":\"RS256\",",
            b"\"use\":\"enc\",",
            b"\"kid\":null,",
            b"\"crv\":\"P-384\",",
            b".",
            b"=",
            b"eyJhbGciOiJSUzI1NiJ9.",
        ],
    ]
    .concat();
    run(
        queen_fuzz::token,
        &[
            b"eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhZGEiLCJyb2xlIjoiYWRtaW4iLCJleHAiOjE3NjQ0NzkwMDB9.Fdo5npzKRU9JD9qRSwYixGmfO-UbEDQ0edWwmOy2k1k",
            b"eyJhbGciOiJFUzI1NiIsImtpZCI6ImEifQ.e30.01YQBGmsV2FkkVOArSEqJYP6-KE-kckZQrpleypgsUs",
            b"eyJhbGciOiJub25lIn0.eyJyb2xlIjoiYWRtaW4ifQ.",
            br#"{"sub":"ada","roles":["read-only"],"exp":1764479000.5,"nbf":1764478000,"iss":"i","aud":["a"],"tenant_id":"x"}"#,
            br#"{"keys":[{"kty":"EC","crv":"P-256","x":"knTZYqFuU82qyDAR0HDt42JwjlZA615iJXBsDWbgrEk","y":"BRF076nXTyb-4wSdcQkmGpUDce_OQ5LFWL5jS54Hbs4","kid":"a","use":"sig","alg":"ES256"},{"kty":"RSA","n":"AQAB","e":"AQAB"}]}"#,
        ],
        &words,
    );
}

#[test]
fn mesh_bytes_authenticate_nobody_and_do_not_depend_on_how_they_are_split() {
    let framed = |frames: &[(u8, &str)]| {
        let mut out = Vec::new();
        frames.iter().for_each(|(tag, payload)| {
            queen_wire::mesh::append_frame(&mut out, *tag, payload.as_bytes(), None);
        });
        out
    };
    let hello = r#"{"server_id":"queen-1","nonce":"01","challenge":true,"placement":"queen-tpc/1","http_addr":"http://0.0.0.0:1","eph_epoch":"7"}"#;
    let tenant = r#""tenant":"6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab""#;
    let place = format!(r#"{{"queue":"q","partition":"p",{tenant}}}"#);
    let batch = format!(r#"{{"items":[{place},{{"queue":"r","group":"g"}}]}}"#);
    let seeds = [
        framed(&[(4, hello), (7, r#"{"mac":"00ff"}"#), (3, ""), (40, r#"{"enabled":true}"#)]),
        framed(&[(4, r#"{"server_id":"older","nonce":"aa","mac":"bb"}"#), (1, &place), (2, &batch), (5, &batch)]),
        framed(&[(10, &place), (11, &place), (20, r#"{"op":"reset","queue":"q"}"#), (8, "{}"), (99, "\u{1}")]),
    ];
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    run(
        queen_fuzz::mesh,
        &seeds,
        &[
            b"\0\0\0\x01",
            b"\0\0\0\0",
            b"\0\0\x10\0",
            b"\xff\xff\xff\xff",
            b"\0\0\0\x11",
            b"{",
            b"}",
            b"\"",
            b"null",
            b"true",
            b",",
        ],
    );
}

#[test]
fn peer_link_bytes_authenticate_nobody_and_every_request_ends_once() {
    use queen_ids::{QueueKey, TenantId};
    use queen_wire::{
        mesh::append_frame,
        peer::{
            Ack, AckStatus, Answer, Ask, Declaration, DeclarationState, Frame, Pop, Purpose, Push, Refusal, Request,
        },
    };
    let text = str::to_owned;
    let framed = |frames: &[Frame]| {
        let mut out = Vec::new();
        for frame in frames {
            let (tag, payload) = frame.render().expect("a frame");
            append_frame(&mut out, tag, &payload, None);
        }
        out
    };
    let ask = |id, ask: Ask| {
        let waits = ask.waits();
        Frame::Request { id, waits, is_typed: true, request: Request { tenant: TenantId([7; 16]), access: 3, ask } }
    };
    let answer = |id, answer| Frame::Answer { id, answer };
    let pop = |wait_ms| {
        let (queue, partition, group) = (text("q"), Some(text("p")), None);
        Ask::Pop(Pop { queue, partition, group, batch: 9, bytes_max: None, auto_ack: false, wait_ms })
    };
    let (bytes, ends) = (b"{}[1]".to_vec(), vec![2, 5]);
    let push = Ask::Push(Push {
        queue: text("q"),
        partition: text("p"),
        bytes,
        ends,
        reply_to: Some(text("_inbox.a")),
        purpose: Purpose::Call(queen_ids::CallTerms { id: 7, wait_ms: 9, has_deadline: true, fails_fast: false }),
    });
    let acks = vec![(text("e:1:p:7"), AckStatus::Retry)];
    let key = QueueKey { tenant: TenantId([9; 16]), queue: text("q") };
    let state = DeclarationState::Declared(text("{}"));
    let declaration = Declaration { key, updated_at_ms: 5, origin: text("n"), state };
    let refusal =
        Refusal { code: text("queue_full"), message: text("full"), retry_after_s: Some(1), detail: String::new() };
    let popped = |has_claim| Answer::Popped { messages: b"1".to_vec(), has_claim };
    let seeds = [
        framed(&[ask(0, pop(9)), ask(1, push), ask(2, pop(9)), Frame::Cancel { id: 0 }, Frame::Settled { id: 2 }]),
        framed(&[ask(2, pop(0)), Frame::Requeue { id: 2 }, ask(2, Ask::Delete { queue: text("q") })]),
        framed(&[
            ask(1, Ask::Ack(Ack { queue: text("q"), group: Some(text("g")), acks })),
            ask(4, Ask::Declare(declaration)),
            ask(7, Ask::Depth { queue: text("q"), group: None }),
        ]),
        framed(&[
            Frame::Credit { requests: 3 },
            answer(0, popped(true)),
            answer(0, Answer::Empty),
            answer(1, popped(false)),
            answer(2, popped(true)),
            answer(3, Answer::Refused(refusal)),
        ]),
        framed(&[
            Frame::Credit { requests: 9 },
            answer(1, Answer::Moved { owner: text("n") }),
            answer(0, Answer::Declared { applied: true }),
            answer(2, Answer::Replied(b"{}".to_vec())),
        ]),
        b"\0\0\0\x05\x46\0\0\0\x01\0\0\0\x02\x41\x0c\0\0\0\x05\x42\0\0\0\0".to_vec(),
    ];
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    run(
        queen_fuzz::peer,
        &seeds,
        &[
            b"\0\0\0\x05",
            b"\0\0\0\x06\x41",
            b"\0\0\0\x05\x42\0\0\0\0",
            b"\0\0\0\x05\x43\0\0\0\x02",
            b"\0\0\0\x05\x45\xff\xff\xff\xff",
            b"\0\0\0\0",
            b"\xff\xff\xff\xff",
            b"\x01",
            b"\xff",
            b"\x40",
            b"\x46",
        ],
    );
}

#[test]
fn values_keep_their_meaning_between_json_and_cbor() {
    run(
        queen_fuzz::rembus,
        &[
            br#"{"b":[1,-2.5e3,"a\n\ud83d\ude00"],"a":{"$cbor":"QQE="},"c":null}"#,
            br#"[18446744073709551617, -0, 1e400, 449.49106478873813, true]"#,
            br#"{"id":7,"method":"t","params":{"type":16,"data":[{"t":1}]}}"#,
            b"\x9f\xf9\x3e\x00\xc2\x5f\x41\x01\x48abcdefgh\xff\x7f\x61a\xff\xd9\xd9\xf7\x01\xff",
            b"\x82\xbf\x65$cbor\x64AQ==\xff\xa2\x61a\xc4\x82\x19\x01\x90\x01\x01\xf7",
        ],
        &[
            b"[",
            b"]",
            b"{}",
            b",",
            b"\"",
            b"\\u",
            b"\\ud83d",
            b"e-400",
            b".0",
            b"99999999999999999999",
            b"\"$cbor\":",
            b"\x81",
            b"\x9f",
            b"\xbf",
            b"\xff",
            b"\xc2",
            b"\xc3",
            b"\xc4\x82",
            b"\xd9\xd9\xf7",
            b"\xf9\x00\x01",
            b"\x61a",
        ],
    );
}

#[test]
fn a_rembus_router_sends_only_frames_whatever_it_gets() {
    run(
        queen_fuzz::rembus,
        &[
            b"\x84\x00\x48abcdefgh\x61a\xa0",
            b"\x84\x03\x48abcdefgh\x61t\xa1\x63cmd\x66expose",
            b"\x84\x03\x48abcdefgh\x61t\xa3\x63cmd\x69subscribe\x65rmark\x81\x01\x65touch\x81\x61a",
            b"\x84\x03\x48abcdefgh\x61t\xa2\x63cmd\x65setup\x68exposers\x81\x61t",
            b"\x85\x02\x48abcdefgh\x61t\xf6\x82\x03\x04",
            b"\x84\x04\x48abcdefgh\x00\x07",
            b"\x84\x18\x31\x48abcdefgh\x61t\x81\x02",
            b"\x82\x0e\x84\x04\x48abcdefgh\x00\x07\x89\x01p\x81\x02{}",
        ],
        &[
            b"\x82",
            b"\x84",
            b"\x48abcdefgh",
            b"\xf6",
            b"\x9f",
            b"\xff",
            b"\xbf",
            b"\x61a",
            b"\x63cmd",
            b"\x68reactive",
            b"\x66status",
            b"\xf5",
            b"\x69authorize",
            b"\x63cid",
            b"\x7f\xff",
            b"\xa0",
        ],
    );
}

#[test]
fn the_features_to_turn_on_or_off_are_those_that_serde_json_reads() {
    let seeds: [&[u8]; 2] = [br#"{"enable":["kafka-transactions"]}"#, br#" { "disable" : [ "\u0061" , "b" ] } "#];
    run(queen_fuzz::features_body, &seeds, &[JSON_WORDS, &[&b"\"enable\":[],"[..], b"\"c\","]].concat());
}

#[test]
fn small_bodies_that_are_accepted_are_json() {
    let seeds: [&[u8]; 6] = [
        br#"{"queue":"q","group":"g","acks":[{"id":"e:1:Default:1","status":"failed"}]}"#,
        br#"{"queue":"q","options":{"maxLength":5,"policy":"dropOldest","windowBuffer":{"ms":1,"count":2}}}"#,
        br#"{"enabled":true,"maxBytes":1,"maxQueues":2}"#,
        br#"{"timestamp":"2026-01-01T00:00:00Z","subscriptionTimestamp":"2026-01-01T01:00:00+01:00"}"#,
        br#"{"offset":7}"#,
        br#"{"transactionId":"t","partitionId":"00000000-0000-7000-8000-000000000000","traceNames":["a"],"data":{}}"#,
    ];
    run(queen_fuzz::small_bodies, &seeds, JSON_WORDS);
}

#[test]
fn kafka_messages_survive_a_round_trip() {
    use queen_wire::kafka::{Api, LENGTH_BYTES, RequestBody, ResponseBody, Visitor, append_request};
    struct Seeds<'a>(&'a mut Vec<Vec<u8>>);
    impl<'a> Visitor<'a> for Seeds<'_> {
        fn visit<Request: RequestBody<'a>, Response: ResponseBody<'a>>(self) {
            for version in Request::API.served_versions() {
                let mut frame = Vec::new();
                append_request(&mut frame, version, 1, None, &Request::default());
                // The zeros become elements when a mutation makes an array longer.
                self.0.push([&frame[LENGTH_BYTES..], &[0; 64]].concat());
            }
        }
    }
    let mut seeds = Vec::new();
    Api::ALL.iter().for_each(|api| api.visit(Seeds(&mut seeds)));
    let seeds: Vec<&[u8]> = seeds.iter().map(Vec::as_slice).collect();
    run(queen_fuzz::kafka, &seeds, &[b"\0", b"\x01", b"\x02", b"\x80", b"\0\0\0\x01", b"\xff\xff\xff\xff"]);
}

#[test]
fn the_acks_of_a_share_fetch_ascend_and_its_session_is_a_set() {
    let ack = |first: i64, last: i64, types: &[u8]| {
        [&first.to_be_bytes()[..], &last.to_be_bytes(), &[types.len() as u8 + 1], types, &[0]].concat()
    };
    let (acks, id) = ([ack(0, 4, &[1]), ack(5, 7, &[2, 3, 4])].concat(), [7; 16]);
    let topic = [&id[..], b"\x02\0\0\0\0\x03", &acks, b"\0\0"].concat();
    let seed = [&[0; 27][..], b"\x01\x02", &topic, b"\x02", &id, b"\x02\0\0\0\x01\0\0"].concat();
    assert!(queen_wire::kafka::decode_request::<queen_wire::kafka::share_fetch::Request>(&seed, 2).is_ok());
    run(queen_fuzz::share_fetch, &[&seed], &[b"\0", b"\x01", b"\x03", &i64::MAX.to_be_bytes(), &acks, &topic]);
}

#[test]
fn snapshots_of_kafka_groups_survive_a_round_trip() {
    let (one, text) = (&1_u32.to_be_bytes()[..], |letter| vec![0, 0, 0, 1, letter]);
    // After the id and the instance id: two strings, two timeouts, one protocol and an assignment.
    let rest = [&text(b'c')[..], &text(b'h'), one, one, one, &text(b'r'), &text(b'm'), &text(b'x')].concat();
    let members = [&[0, 0, 0, 2][..], &text(b'a'), &[0; 4], &rest, &text(b'b'), one, &text(b'i'), &rest].concat();
    let seeds =
        [[1, 0], [1, 1]].map(|start| [&start[..], one, &text(b't'), &text(b'r'), &text(b'a'), &members].concat());
    let config = queen_kafka::group::GroupConfig { join_delay_ms: 0, session_min_ms: 1, session_max_ms: 1 };
    assert!(seeds.iter().all(|seed| queen_kafka::group::Group::<()>::restore(config, seed, 0).is_some()));
    // A group of the type `consumer` with one topic of one partition, one subscription, and one member that has it.
    let (none, id) = (&[0_u8; 4][..], &[7_u8; 16][..]);
    let (topic, partitions) = ([id, &text(b't')].concat(), [one, id, one, none].concat());
    let subscription = [one, &text(b't'), none, one, &topic, one].concat();
    let declared = [&text(b'a')[..], none, &text(b'c'), &text(b'h'), one, one, none, none, none, none].concat();
    let member = [&declared[..], one, none, none, &partitions, &partitions, none].concat();
    let consumer = [&[2][..], one, one, b"\0\0\0\x05range", one, &topic, one, &subscription, one, &member].concat();
    let times = queen_kafka::group::consumer::ConsumerConfig { heartbeat_interval_ms: 1, session_timeout_ms: 2 };
    assert!(queen_kafka::group::AnyGroup::<()>::restore(config, times, &consumer, 0).is_some());
    let embedded = b"\0\x01\0\0\0\x01\0\x01t\xff\xff\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0";
    // With a change that removes a stranger.
    let share = [&[3], &consumer[1..], b"\x04\0\0\0\x09\0\0\0\x01\0\0\0\x01z\0\0\0\0\0\0\0\0"].concat();
    assert!(queen_kafka::group::AnyGroup::<()>::restore(config, times, &share, 0).is_some());
    let seeds: [&[u8]; 7] =
        [&seeds[0], &seeds[1], &consumer, &share, b"by_duration:P1DT2H3M4.5S", embedded, br"(\Qa.\E|b{1,9})[a-z]*"];
    run(queen_fuzz::kafka_group, &seeds, &[b"\0", b"\x01", b"a", one, b"\xff\xff\xff\xff", &rest, &member]);
}

#[test]
fn kafka_batches_survive_a_round_trip_and_a_scan_agrees_with_their_reader() {
    let seeds: [&[u8]; 8] = [
        // Two records: in two blocks of Java's snappy, of zstd without a content size, and in a compressed one of lz4.
        b"\x02\x02\x82SNAPPY\0\0\0\0\x01\0\0\0\x01\0\0\0\x06\x04\x0c\x0c\0\0\0\0\0\0\x0c\x0a\x24\x01\x01\0\x0c\0\0\x02\x01\x01\0",
        b"\x04\x02\x28\xb5\x2f\xfd\0\x88\x20\0\0\x0c\0\0\0\x51\0\0\x01\x01\0\x0c\0\0\x02\x01\x01\0",
        b"\x03\x02\x04\x22M\x18\x60\x40\x82\x0f\0\0\0\xe0\x0c\0\0\0\x01\x01\0\x0c\0\0\x02\x01\x01\0\0\0\0\0",
        // One record: plain, and with gzip, snappy, lz4 and zstd.
        b"\0\x01\x16\0\0\0\x02k\x02v\x02\x02h\x01",
        b"\x01\x01\x1f\x8b\x08\0\0\0\0\0\x02\x03\x13c\x60\x60\x60\xcaf\x2acb\xca\x60\x04\0\xa9\xe8\x90\x1b\x0c\0\0\0",
        b"\x02\x01\x0c\x2c\x16\0\0\0\x02k\x02v\x02\x02h\x01",
        b"\x03\x01\x04\x22M\x18\x60\x40\x82\x0c\0\0\x80\x16\0\0\0\x02k\x02v\x02\x02h\x01\0\0\0\0",
        b"\x04\x01\x28\xb5\x2f\xfd\x20\x0ca\0\0\x16\0\0\0\x02k\x02v\x02\x02h\x01",
    ];
    run(queen_fuzz::kafka_batch, &seeds, &[b"\0", b"\x01", b"\xff\xff\xff\x7f", b"\x82SNAPPY\0"]);
}

#[test]
fn a_recorded_host_is_written_as_it_is_read_and_none_of_its_text_gets_into_a_command() {
    run_cases(
        200,
        queen_fuzz::recording,
        &[
            include_bytes!("../../shards/lib/doctor/hosts/laptop.txt"),
            include_bytes!("../../shards/lib/doctor/hosts/vm.txt"),
            b"/sys/devices/system/cpu/online:0-3\nqueen/runner:unit queen.service\nqueen/cpu_quota:2\n",
        ],
        &[
            b"\n",
            b"\r",
            b":",
            b"{0-3}",
            b"{",
            b"}",
            b"0",
            b"-",
            b"  ",
            b"18446744073709551615",
            "§".as_bytes(),
            b"\xff",
        ],
    );
}

#[test]
fn broker_answers() {
    run(
        queen_fuzz::broker_answers,
        &[
            b"INFO {}\r\nPONG\r\nHMSG q.0 1 ack 12 14\r\nNATS/1.0\r\n\r\nhi\r\nPING\r\n-ERR 'Slow Consumer'\r\n",
            b"HMSG _INBOX.NNNNNNNNNNNNNNNN.0 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n",
            b"MSG _INBOX.NNNNNNNNNNNNNNNN.0 1 22\r\n{\"error\":{\"code\":503}}\r\n",
            b"+OK\r\n*2\r\n$1\r\nq\r\n*2\r\n$1\r\na\r\n$2\r\nbc\r\n",
            b"HTTP/1.1 200 OK\r\nContent-Length: 64\r\n\r\n{\"transactionId\":\"t\",\"data\":\"x\",\"partitionId\":\"p\",\"leaseId\":\"l\"}",
            b"HTTP/1.1 403 No\r\nTransfer-Encoding: chunked\r\n\r\n12\r\n{\"error\":\"User:a\"}\r\n0\r\n\r\n",
            b"\0\0\0\x0a\0\0\0\x01\0\0\0\0\0\0\0\0\0\x31\0\0\0\x02\0\0\xff\xff\0\0\0\x1dr=NNNNNNNNNNNNNNNN,s=AAAA,i=1\0\0\0\0\0\0\0\0",
        ],
        &[b"\r\n", b" ", b"0", b"-1", b"18446744073709551615", b"{", b"}", b"\"", b"\"payload\":", b","],
    );
}

#[test]
fn a_compacted_row_that_is_accepted_can_be_compacted_again() {
    // Two runs of one message each, with a hole between them. The second has a horizon.
    let index: &[u8] = b"\x02\0\x02\x0a\x05\x03\x02\x04\0\0\0\0\0\0\0\0\0";
    let records: &[u8] = b"\0\x011\0\x02{}";
    run(queen_fuzz::compacted, &[&[b"\x02", index, records].concat()], &[b"\0", b"\x01", b"\x02", b"\x7f", b"\xff"]);
}
