//! Request and reply through the public API of queen-client or async-nats, on one thread.
//!
//! `serve` prints `ready` and echoes until it is killed. `call` warms up, prints `start`, and ends with a line of JSON.
//! `serve-uneven` sleeps for a random 0 to 5 ms before each reply.
//! Both peers carry the same bytes, a JSON string, and neither client decodes it.

use std::{
    convert::Infallible,
    hash::{BuildHasher, RandomState},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::{json, value::RawValue};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const USAGE: &str =
    "usage: calls queen|nats serve|serve-uneven URL, or calls queen|nats call URL IN_FLIGHT SECONDS PAYLOAD_BYTES";
const QUEUE: &str = "calls";
const WARMUP: Duration = Duration::from_millis(300);
const WORK_MAX_US: u64 = 5000;

async fn work() {
    let length = Duration::from_micros(RandomState::new().hash_one(0_u8) % WORK_MAX_US);
    tokio::time::sleep(length).await;
}

#[derive(Clone)]
enum Peer {
    Queen(queen_client::Client),
    Nats(async_nats::Client),
}

impl Peer {
    async fn connect(name: &str, url: &str) -> Result<Self> {
        match name {
            "queen" => Ok(Self::Queen(queen_client::Client::new(url)?)),
            "nats" => Ok(Self::Nats(async_nats::connect(url).await?)),
            _ => Err(USAGE.into()),
        }
    }

    async fn serve(self, is_uneven: bool) -> Result<()> {
        match self {
            Self::Queen(client) => {
                println!("ready");
                let echo = move |payload: Box<RawValue>| async move {
                    if is_uneven {
                        work().await;
                    }
                    Ok::<_, Infallible>(payload)
                };
                client.serve(QUEUE, echo).await?;
            }
            Self::Nats(client) => {
                let mut requests = client.queue_subscribe(QUEUE, "workers".into()).await?;
                client.flush().await?;
                println!("ready");
                while let Some(request) = requests.next().await {
                    let (inbox, payload) = (request.reply.ok_or("a request without an inbox")?, request.payload);
                    if is_uneven {
                        let client = client.clone();
                        tokio::spawn(async move {
                            work().await;
                            client.publish(inbox, payload).await
                        });
                    } else {
                        client.publish(inbox, payload).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Makes one call after the other, and returns their latencies.
    async fn call_until(self, end: Instant, payload: String) -> Result<Vec<Duration>> {
        let (json, bytes) = (RawValue::from_string(payload.clone())?, Bytes::from(payload));
        let (mut latencies, mut start) = (Vec::new(), Instant::now());
        while start < end {
            let is_echo = match &self {
                Self::Queen(client) => client.call::<Box<RawValue>>(QUEUE, &json).await?.get() == json.get(),
                Self::Nats(client) => client.request(QUEUE, bytes.clone()).await?.payload == bytes,
            };
            if !is_echo {
                return Err("a reply differs from its request".into());
            }
            let now = Instant::now();
            latencies.push(now - start);
            start = now;
        }
        Ok(latencies)
    }

    /// Runs callers side by side, each with a payload of its own.
    async fn load(&self, in_flight: usize, length: Duration, payload_bytes: usize) -> Result<Vec<Vec<Duration>>> {
        let end = Instant::now() + length;
        let start = |caller: usize| {
            let padding = "x".repeat(payload_bytes.saturating_sub(caller.to_string().len() + 2));
            tokio::spawn(self.clone().call_until(end, format!("\"{caller}{padding}\"")))
        };
        let mut latencies = Vec::new();
        for caller in (0..in_flight).map(start).collect::<Vec<_>>() {
            latencies.push(caller.await??);
        }
        Ok(latencies)
    }

    async fn measure(&self, in_flight: usize, length: Duration, payload_bytes: usize) -> Result<()> {
        self.load(in_flight, WARMUP, payload_bytes).await?;
        println!("start");
        let start = Instant::now();
        let latencies = self.load(in_flight, length, payload_bytes).await?;
        let seconds = start.elapsed().as_secs_f64();
        let mut latencies = latencies.concat();
        let calls = latencies.len();
        if calls == 0 {
            return Err("no call was made".into());
        }
        let [p50_us, p99_us] =
            [50, 99].map(|rank| latencies.select_nth_unstable(calls * rank / 100).1.as_nanos() as f64 / 1e3);
        println!("{}", json!({ "calls": calls, "seconds": seconds, "p50_us": p50_us, "p99_us": p99_us }));
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // In a task, because waking the main future can cost a system call.
        [peer, "serve", url] => tokio::spawn(Peer::connect(peer, url).await?.serve(false)).await?,
        [peer, "serve-uneven", url] => tokio::spawn(Peer::connect(peer, url).await?.serve(true)).await?,
        [peer, "call", url, in_flight, seconds, payload_bytes] => {
            let length = Duration::try_from_secs_f64(seconds.parse()?)?;
            Peer::connect(peer, url).await?.measure(in_flight.parse()?, length, payload_bytes.parse()?).await
        }
        _ => Err(USAGE.into()),
    }
}
