//! serde_json beside simd-json, on the answers that the facade reads and on the mesh's frames.
//!
//! `cargo bench --bench json` prints the table of docs/internals/decisions.md. The times are the thread's CPU time, as the
//! median of rounds in which the two take turns. simd-json runs behind the checks of `queen_wire::json::simd`.
//! The real types in `shards/facade` and `queen_wire::mesh` are mostly private, so this file has copies.

#![expect(dead_code, reason = "the members are only parsed")]

use std::{borrow::Cow, hint::black_box, time::Duration};

use queen_wire::json::simd;
use rustix::time::{ClockId, clock_gettime};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::value::RawValue;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 41;
const ROUND_BYTES: usize = 2 << 20;
const ID: &str = "01917f3a-6c2e-7b40-9d5a-624f5af82b58";

#[derive(Deserialize)]
struct Pushed {
    status: Status,
    offset: Option<u64>,
    #[serde(default)]
    checked: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Status {
    Queued,
    Duplicate,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fetched<'a, P> {
    #[serde(borrow)]
    records: Vec<Record<'a, P>>,
    high_watermark: u64,
    log_start_offset: u64,
}

#[derive(Deserialize)]
struct Record<'a, P> {
    offset: u64,
    payload: P,
    #[serde(borrow)]
    ts: Cow<'a, str>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Head {
    index: u32,
    name: String,
    id: String,
    log_start_offset: u64,
    last_stable_offset: u64,
    log_end_offset: u64,
}

#[derive(Deserialize)]
struct Hints {
    items: Vec<Hint>,
}

#[derive(Deserialize)]
struct Hint {
    queue: String,
    partition: Option<String>,
    tenant: Option<String>,
    end: Option<u64>,
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    format!("[{}]", Vec::from_iter((0..count).map(item)).join(","))
}

fn pushed(count: usize) -> String {
    list(count, |index| {
        let verdict = if index == 0 { r#","offset":184467,"checked":true"# } else { "" };
        format!(r#"{{"index":{index},"queueName":"orders","status":"queued"{verdict}}}"#)
    })
}

fn fetched(count: usize, value_bytes: usize) -> String {
    let payload = format!(r#"{{"k":null,"v":"{}","t":1764478051250}}"#, "bG9y".repeat(value_bytes.div_ceil(3)));
    let records = list(count, |offset| {
        format!(
            r#"{{"offset":{offset},"transactionId":"{ID}","payload":{payload},"ts":"2026-01-01T00:00:00.123456Z"}}"#
        )
    });
    format!(r#"{{"queue":"orders","partition":"7","records":{records},"highWatermark":184467,"logStartOffset":0}}"#)
}

fn heads(count: usize) -> String {
    let offsets = r#""logStartOffset":0,"lastStableOffset":184467,"logEndOffset":184467"#;
    list(count, |index| format!(r#"{{"index":{index},"name":"{index}","id":"{ID}",{offsets}}}"#))
}

fn hint(index: usize) -> String {
    format!(r#"{{"queue":"orders","partition":"p-{index}","tenant":"{ID}","end":184467}}"#)
}

fn cpu_us(calls: usize, mut call: impl FnMut()) -> f64 {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("a positive time");
    let start = now();
    (0..calls).for_each(|_| call());
    now().saturating_sub(start).as_secs_f64() * 1e6 / calls as f64
}

fn print_row(name: &str, json: &str, serde: impl Fn(&[u8]), mut simd: impl FnMut(&[u8])) {
    let (calls, mut times_us) = (ROUND_BYTES.div_ceil(json.len()), [Vec::new(), Vec::new()]);
    for _ in 0..ROUNDS {
        times_us[0].push(cpu_us(calls, || serde(black_box(json.as_bytes()))));
        times_us[1].push(cpu_us(calls, || simd(black_box(json.as_bytes()))));
    }
    let [serde_us, simd_us] = times_us.map(|mut times| *times.select_nth_unstable_by(ROUNDS / 2, f64::total_cmp).1);
    println!("| {name} | {serde_us:.2} µs | {simd_us:.2} µs |");
}

fn with_serde<'a, T: Deserialize<'a>>(json: &'a [u8]) {
    black_box(serde_json::from_slice::<T>(json).expect("JSON"));
}

fn compare<T: DeserializeOwned>(name: &str, json: &str) {
    print_row(name, json, |json| with_serde::<T>(json), |json| drop(black_box(simd::read::<T>(json).expect("JSON"))));
}

/// simd-json cannot return the text of a payload, so it only skips that.
fn compare_fetch(name: &str, json: &str) {
    let mut buffers = simd_json::Buffers::default();
    let with_simd = |json: &[u8]| {
        let mut copy = json.to_vec();
        let fetched = simd_json::serde::from_slice_with_buffers::<Fetched<'_, IgnoredAny>>(&mut copy, &mut buffers);
        black_box(fetched.expect("JSON"));
    };
    print_row(name, json, |json| with_serde::<Fetched<'_, &RawValue>>(json), with_simd);
}

fn main() {
    println!("| input | serde_json | simd-json |\n|---|---|---|");
    for count in [1, 10, 1000] {
        compare::<Vec<Pushed>>(&format!("answer to a push of {count}"), &pushed(count));
    }
    for count in [1, 100] {
        compare::<Vec<Head>>(&format!("watermarks of {count}"), &heads(count));
    }
    for bytes in [256, 1024] {
        compare_fetch(&format!("fetch of 1000 x {bytes} bytes"), &fetched(1000, bytes));
    }
    compare::<Hint>("mesh frame of a single hint", &hint(7));
    for count in [2, 100] {
        compare::<Hints>(&format!("mesh frame of {count} hints"), &format!(r#"{{"items":{}}}"#, list(count, hint)));
    }
}
