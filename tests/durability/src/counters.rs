//! Clients that count keys up at one broker and read them at all, and check that no value goes back.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use crate::{
    RunError,
    judge::{Verdict, Violation, ViolationKind},
    load::PAUSE,
    wire::{Client, RequestError},
};

const NAMESPACE: &str = "counters";

/// The pause between two requests of a client.
const INTERVAL: Duration = Duration::from_millis(5);

struct Shared {
    /// For each broker's key, the highest value that an answer has shown.
    highest: Vec<AtomicU64>,
    is_over: AtomicBool,
}

/// What one client saw.
#[derive(Default)]
struct Seen {
    answers: u64,
    violations: Vec<Violation>,
}

/// A writer and a reader at each broker.
pub struct Counters {
    shared: Arc<Shared>,
    writers: Vec<JoinHandle<Seen>>,
    readers: Vec<JoinHandle<Seen>>,
}

impl Counters {
    /// Starts the clients.
    pub fn start(brokers: &[SocketAddr]) -> Self {
        let highest = brokers.iter().map(|_| AtomicU64::new(0)).collect();
        let shared = Arc::new(Shared { highest, is_over: AtomicBool::new(false) });
        let start = |is_writer| {
            let spawn = |(own, &broker): (usize, &SocketAddr)| {
                let shared = Arc::clone(&shared);
                thread::spawn(move || run(&shared, Client::new([broker], ""), own, is_writer))
            };
            brokers.iter().enumerate().map(spawn).collect()
        };
        let (writers, readers) = (start(true), start(false));
        Self { shared, writers, readers }
    }

    /// Stops the clients, and returns what they found.
    pub fn finish(self) -> Result<Verdict, RunError> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        let mut verdict = Verdict::default();
        for (figure, clients) in [("writes of keys", self.writers), ("reads of keys", self.readers)] {
            let mut answers = 0;
            for client in clients {
                let seen = client.join().map_err(|_| RunError("a client panicked".into()))?;
                if seen.answers == 0 {
                    return Err(RunError(format!("a broker answered no {figure}")));
                }
                answers += seen.answers;
                verdict.violations.extend(seen.violations);
            }
            verdict.figures.push((figure, answers));
        }
        Ok(verdict)
    }
}

/// A writer counts the key of its own broker up. A reader reads all keys in turn.
fn run(shared: &Shared, mut client: Client, own: usize, is_writer: bool) -> Seen {
    let mut seen = Seen::default();
    for turn in (0..).take_while(|_| !shared.is_over.load(Ordering::Relaxed)) {
        let number = if is_writer { own } else { turn % shared.highest.len() };
        let (key, highest) = (format!("broker-{number}"), &shared.highest[number]);
        let least = highest.load(Ordering::SeqCst) + u64::from(is_writer);
        let answer = if is_writer { client.count_up(NAMESPACE, &key) } else { client.counter(NAMESPACE, &key) };
        match answer {
            Ok(value) => {
                seen.answers += 1;
                // A read may show a write that was never acknowledged, and that a failover takes back.
                if is_writer {
                    highest.fetch_max(value, Ordering::SeqCst);
                }
                if value < least {
                    let what = if is_writer { "a write" } else { "a read" };
                    let text = format!("{what} of {key} at {} gave {value}, not at least {least}", client.broker());
                    seen.violations.push(Violation { kind: ViolationKind::Stale, text });
                }
                thread::sleep(INTERVAL);
            }
            Err(error) => {
                if let RequestError::Rejected(text) = error {
                    seen.violations.push(Violation { kind: ViolationKind::Rejected, text });
                }
                thread::sleep(PAUSE);
            }
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use queen_testing::{eventually, serve};

    use super::*;

    #[test]
    fn a_read_that_misses_an_acknowledged_write_is_a_violation() {
        let (written, stale_reads) = (AtomicU64::new(0), Arc::new(AtomicU64::new(0)));
        let served = Arc::clone(&stale_reads);
        let broker = serve(move |request| {
            if request.body.is_empty() {
                served.fetch_add(u64::from(written.load(Ordering::SeqCst) > 2), Ordering::SeqCst);
                return Some((200, r#"{"found":true,"value":1}"#.to_owned()));
            }
            Some((200, format!(r#"{{"results":[{{"value":{}}}]}}"#, written.fetch_add(1, Ordering::SeqCst) + 1)))
        });
        let counters = Counters::start(&[broker]);
        eventually("stale reads", || (stale_reads.load(Ordering::SeqCst) > 1).then_some(()));
        let violations = counters.finish().unwrap().violations;
        assert!(!violations.is_empty());
        assert!(violations.iter().all(|found| found.kind == ViolationKind::Stale && found.text.starts_with("a read")));
    }
}
