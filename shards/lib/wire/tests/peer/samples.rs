//! Samples of all frames, requests and answers.

use queen_ids::{CallTerms, QueueKey, TenantId};
use queen_wire::peer::{
    Ack, AckOutcome, AckStatus, Answer, Ask, Batch, BatchedPush, Chunk, Declaration, DeclarationState, DepthShare,
    Frame, Pop, Purpose, Push, QueueLimits, QueueShare, Refusal, Request, RequestReply,
};

pub fn text(text: &str) -> String {
    text.to_owned()
}

pub fn request(ask: Ask) -> Request {
    Request { tenant: TenantId([7; 16]), access: 3, ask }
}

pub fn push(payload: &[u8]) -> Request {
    request(Ask::Push(Push {
        queue: text("q"),
        partition: text("p"),
        bytes: payload.to_vec(),
        ends: vec![payload.len() as u32],
        reply_to: None,
        purpose: Purpose::Plain,
    }))
}

pub fn pop(wait_ms: u64) -> Request {
    let (queue, partition, group) = (text("q"), None, Some(text("g")));
    request(Ask::Pop(Pop { queue, partition, group, batch: 10, bytes_max: None, auto_ack: false, wait_ms }))
}

pub fn declaration(queue: &str, state: DeclarationState) -> Declaration {
    let key = QueueKey { tenant: TenantId([9; 16]), queue: text(queue) };
    Declaration { key, updated_at_ms: 1_764_478_000_000, origin: text("node-1"), state }
}

pub fn batched_pushes() -> [BatchedPush<'static>; 3] {
    let purpose = Purpose::Call(CallTerms { id: 7, wait_ms: 300, has_deadline: true, fails_fast: false });
    let call = BatchedPush { queue: "é", partition: "p", payload: Some(b"1"), reply_to: Some("_inbox.a"), purpose };
    let reply = BatchedPush { queue: "_inbox.a", reply_to: None, purpose: Purpose::Plain, ..call };
    [call, reply, BatchedPush { payload: None, reply_to: Some(""), ..reply }]
}

pub fn batch() -> Batch {
    let mut batch = Batch::default();
    for (index, push) in (0..).zip(batched_pushes()) {
        assert_eq!(batch.add(&push), Ok(index));
    }
    batch
}

pub fn asks() -> Vec<Ask> {
    let declared = DeclarationState::Declared(text(r#"{"maxLength":5}"#));
    vec![
        Ask::Push(Push {
            queue: text("presence"),
            partition: text("room-7"),
            bytes: b"{}[1]\"\"".to_vec(),
            ends: vec![2, 5, 5, 7],
            reply_to: Some(text("_inbox.1.2.3.4")),
            purpose: Purpose::Plain,
        }),
        Ask::Push(Push {
            queue: text("é"),
            partition: text(""),
            bytes: Vec::new(),
            ends: Vec::new(),
            reply_to: None,
            purpose: Purpose::Plain,
        }),
        pop(30_000).ask,
        Ask::Batch(batch()),
        Ask::Look(Pop { queue: text("q"), wait_ms: u64::MAX, ..Pop::default() }),
        Ask::Pop(Pop {
            queue: text("q"),
            partition: Some(text("p")),
            group: None,
            batch: u32::MAX,
            bytes_max: None,
            auto_ack: true,
            wait_ms: 0,
        }),
        Ask::Request(RequestReply {
            queue: text("rpc"),
            partition: text("p"),
            payload: b"{\"n\":1}".to_vec(),
            reply_to: text("_inbox.1.2.3.4"),
            wait_ms: 5_000,
            requester: 0,
            has_deadline: false,
            fails_fast: false,
        }),
        Ask::Ack(Ack {
            queue: text("q"),
            group: Some(text("g")),
            acks: vec![(text("e:1:p:7"), AckStatus::Completed), (text("e:1:p:8"), AckStatus::Retry)],
        }),
        Ask::Reset { queue: text("q") },
        Ask::Delete { queue: text("q") },
        Ask::DropGroup { queue: text("q"), group: text("g") },
        Ask::Depth { queue: text("q"), group: None },
        Ask::Depth { queue: text("q"), group: Some(text("g")) },
        Ask::Declare(declaration("q", declared)),
        Ask::Declare(declaration("q", DeclarationState::Deleted)),
        Ask::Chunk(Chunk {
            transfer: u64::MAX,
            index: 3,
            last: true,
            queue: text("q"),
            partition: text("p"),
            bytes: vec![0xff; 40],
            later_bytes: 0,
        }),
        Ask::Inquire { queue: text("q"), partition: text("p") },
        Ask::Knows { feature: text("timers") },
        Ask::Report(queen_wire::peer::ReportAsk { kind: text("live"), question: b"{}".to_vec() }),
        Ask::Queues { after: None, limit: 1_000 },
        Ask::Queues { after: Some(text("q")), limit: 1 },
    ]
}

pub fn answers() -> Vec<Answer> {
    vec![
        Answer::Pushed(3),
        Answer::Popped { messages: Vec::new(), has_claim: false },
        Answer::Popped { messages: b"1,2".to_vec(), has_claim: true },
        Answer::Replied(b"{}".to_vec()),
        Answer::Acked(vec![(text("e:1:p:7"), AckOutcome::Acked), (text("e:1:p:8"), AckOutcome::Stale)]),
        Answer::Refused(Refusal {
            code: text("queue_full"),
            message: text("Queue \"q\""),
            retry_after_s: None,
            detail: String::new(),
        }),
        Answer::Refused(Refusal {
            code: text("overloaded"),
            message: text(""),
            retry_after_s: Some(1),
            detail: String::new(),
        }),
        Answer::Moved { owner: text("node-2") },
        Answer::Batched(Vec::new()),
        Answer::Batched(vec![
            (0, Answer::Refused(Refusal::unsupported())),
            (2, Answer::Moved { owner: text("node-2") }),
        ]),
        Answer::Cancelled,
        Answer::Dropped { existed: true, messages: 12 },
        Answer::Declared { applied: false },
        Answer::Adopted,
        Answer::Empty,
        Answer::Coming,
        Answer::Depth(None),
        Answer::Depth(Some(DepthShare {
            is_declared: true,
            pending: 3,
            partitions_pending: 1,
            bytes: 30,
            partitions: vec![(text("p"), 3, 30)],
            groups: vec![(text("g"), 2, 1), (text("h"), 3, 0)],
        })),
        Answer::Queues { bytes: 7, queues: vec![queue_share(None), queue_share(Some(5_000))], more: true },
    ]
}

fn queue_share(ttl_ms: Option<u64>) -> QueueShare {
    let limits = QueueLimits {
        max_bytes: 1 << 24,
        max_length: 10_000,
        drops_oldest: true,
        ttl_ms,
        lease_ms: 30_000,
        retry_limit: 5,
        sla: None,
        is_sharded: false,
        window_ms: 20,
        window_count: 3,
    };
    QueueShare {
        queue: text("q"),
        is_declared: false,
        depth: 1,
        bytes: 2,
        partitions: 3,
        groups: 4,
        drops: [5, 6, 7],
        limits,
    }
}

pub fn frames() -> Vec<Frame> {
    let requests = asks().into_iter().map(|ask| Frame::Request {
        id: 7,
        waits: ask.waits(),
        is_typed: true,
        request: request(ask),
    });
    let answers = answers().into_iter().map(|answer| Frame::Answer { id: u32::MAX, answer });
    let numbers = [
        Frame::Cancel { id: 1 },
        Frame::Settled { id: 2 },
        Frame::Requeue { id: 3 },
        Frame::Credit { requests: u32::MAX },
        Frame::Shortcuts,
    ];
    requests.chain(answers).chain(numbers).collect()
}
