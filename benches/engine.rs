//! Throughput of the ephemeral engine on one core: pushes of 128-byte payloads, alone and in batches; autoAck pops,
//! alone and in batches of 100, whose payloads are copied out and whose claims are confirmed; and round trips through
//! an inbox.

use std::hint::black_box;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use queen_ephemeral::{
    Claim, Delivery, Engine, EngineConfig, InboxAddress, Pop, Popped, Sink, WaiterId, inbox::GeneratedName,
};
use queen_ids::TenantId;

/// The allocator that the broker uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const PAYLOAD: [u8; 128] = [b'x'; 128];
/// Messages per measured round: more than the nearest caches hold.
const MESSAGES: u64 = 100_000;
const BATCH: usize = 100;

/// Copies each delivery into one buffer, as a response does.
#[derive(Default)]
struct Response {
    out: Vec<u8>,
    claim: Option<Claim>,
    has_reply: bool,
}

impl Sink for Response {
    fn deliver(&mut self, _waiter: WaiterId, mut delivery: Delivery<'_>) {
        self.out.clear();
        for message in delivery.messages() {
            self.out.extend_from_slice(message.payload);
        }
        self.claim = delivery.take_claim();
    }

    fn reply(&mut self, _waiter: WaiterId, reply: Option<&[u8]>) {
        self.out.clear();
        self.out.extend_from_slice(reply.expect("no reply times out: the clock stands still"));
        self.has_reply = true;
    }
}

fn engine() -> Engine {
    Engine::new(EngineConfig {
        boot_epoch: 1,
        queue_max_bytes: u64::MAX,
        queue_max_length: u64::MAX,
        answer_max_bytes: u64::MAX,
        lease_ms: 30_000,
        retry_limit: 5,
        implicit_idle_ms: 300_000,
        group_idle_ms: 3_600_000,
        keeps_declared_groups: false,
        max_partitions_per_queue: 100_000,
        max_groups_per_queue: 1_000,
    })
}

fn push(engine: &mut Engine, messages: usize, sink: &mut Response) {
    let payloads = std::iter::repeat_n(&PAYLOAD[..], messages);
    engine.push(0, TenantId::DEFAULT, "bench", "Default", payloads, sink).expect("the queue is far below its limits");
}

fn drain(engine: &mut Engine, batch: u32, sink: &mut Response) -> u64 {
    let pop = Pop {
        tenant: TenantId::DEFAULT,
        queue: "bench",
        partition: None,
        group: None,
        batch,
        bytes_max: None,
        auto_ack: true,
        wait_ms: 0,
    };
    let mut bytes = 0;
    while engine.pop(0, &pop, WaiterId(1), sink) == Ok(Popped::Delivered) {
        bytes += black_box(&sink.out).len() as u64;
        engine.settle(sink.claim.take().expect("messages come with a claim"));
    }
    bytes
}

fn pushes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("push");
    group.throughput(Throughput::Elements(MESSAGES));
    for batch in [1, BATCH] {
        group.bench_function(format!("128 bytes, {batch} per call"), |bencher| {
            bencher.iter_batched_ref(
                || (engine(), Response::default()),
                |(engine, sink)| {
                    for _ in 0..MESSAGES / batch as u64 {
                        push(engine, batch, sink);
                    }
                },
                BatchSize::PerIteration,
            );
        });
    }
}

fn pops(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("pop autoAck, confirmed");
    group.throughput(Throughput::Elements(MESSAGES));
    for batch in [1, BATCH as u32] {
        group.bench_function(format!("128 bytes, {batch} per call"), |bencher| {
            bencher.iter_batched_ref(
                || {
                    let (mut engine, mut sink) = (engine(), Response::default());
                    push(&mut engine, MESSAGES as usize, &mut sink);
                    (engine, sink)
                },
                |(engine, sink)| assert_eq!(drain(engine, batch, sink), MESSAGES * PAYLOAD.len() as u64),
                BatchSize::PerIteration,
            );
        });
    }
}

/// A pop parks, a push answers it, and the claim is confirmed.
fn parked_pops(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("park and answer");
    group.throughput(Throughput::Elements(1));
    group.bench_function("one pop", |bencher| {
        let (mut engine, mut sink) = (engine(), Response::default());
        let pop = Pop {
            tenant: TenantId::DEFAULT,
            queue: "bench",
            partition: None,
            group: None,
            batch: 1,
            bytes_max: None,
            auto_ack: true,
            wait_ms: 30_000,
        };
        bencher.iter(|| {
            let parked = engine.pop(0, &pop, WaiterId(1), &mut sink);
            assert!(matches!(parked, Ok(Popped::Parked(_))));
            push(&mut engine, 1, &mut sink);
            engine.settle(sink.claim.take().expect("the push answered the pop"));
        });
    });
}

/// A worker's pop parks. A request opens an inbox and is pushed to the worker, whose reply is pushed to the inbox.
fn requests(criterion: &mut Criterion) {
    const WORKER: WaiterId = WaiterId(1);
    const REQUESTER: WaiterId = WaiterId(2);
    let mut group = criterion.benchmark_group("request and reply");
    group.throughput(Throughput::Elements(1));
    group.bench_function("one inbox per request", |bencher| {
        let (mut engine, mut sink) = (engine(), Response::default());
        let mut reply_to = Vec::new();
        let pop = Pop {
            tenant: TenantId::DEFAULT,
            queue: "bench",
            partition: None,
            group: None,
            batch: 1,
            bytes_max: None,
            auto_ack: true,
            wait_ms: 30_000,
        };
        bencher.iter(|| {
            let parked = engine.pop(0, &pop, WORKER, &mut sink);
            assert!(matches!(parked, Ok(Popped::Parked(_))));
            let inbox =
                engine.open_inbox(0, TenantId::DEFAULT, None, 30_000, REQUESTER).expect("an unnamed inbox opens");
            reply_to.clear();
            GeneratedName { epoch: 1, shard: 0, inbox }.append_to(&mut reply_to);
            let name = str::from_utf8(&reply_to).expect("inbox names are ASCII");
            let pushed = engine.push_request(
                0,
                TenantId::DEFAULT,
                "bench",
                "Default",
                &PAYLOAD,
                (name, Default::default()),
                &mut sink,
            );
            pushed.expect("the queue is far below its limits");
            engine.settle(sink.claim.take().expect("the request woke the worker"));
            let to = InboxAddress::GeneratedName(GeneratedName::parse(name).expect("a generated name parses").inbox);
            engine.push_reply(0, TenantId::DEFAULT, to, [&PAYLOAD[..]].into_iter(), &mut sink);
            assert!(std::mem::take(&mut sink.has_reply));
        });
    });
}

criterion_group!(benches, pushes, pops, parked_pops, requests);
criterion_main!(benches);
