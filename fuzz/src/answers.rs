//! The answers of brokers, as the drivers of `loadgen` decode them.

use loadgen::{
    access::{Credentials, Mechanism, Secret},
    cli::Settings,
    driver::{self, Client, Source},
    plan::{DriverKind, Plan, Scenario},
};

/// In the input, this stands for the random part of an inbox or of a login.
const NONCE: &[u8] = b"NNNNNNNNNNNNNNNN";

/// No driver panics, and each finds the same events in the whole input as in two halves.
pub fn broker_answers(data: &[u8]) {
    use DriverKind::{Durable, JetStream, Kafka, Nats, Queen, Redis};
    let settings = Settings { scenario: Some(Scenario::Jobs), ..Settings::default() };
    let mut plan = settings.plan().expect("the defaults are valid");
    let (password, mechanisms) = (Secret::password("p"), vec![Mechanism::ScramSha256]);
    plan.credentials = Credentials { password, mechanisms, ..Credentials::default() };
    for driver in [Queen, Durable, Kafka, Nats, JetStream, Redis] {
        plan.driver = driver;
        assert_eq!(events(&plan, data, data.len() / 2), events(&plan, data, 0), "{driver:?}");
    }
}

/// The kinds of the events that follow a handshake and a pop, up to the first error.
fn events(plan: &Plan, data: &[u8], split: usize) -> Vec<String> {
    let (mut driver, mut out) = (driver::new(plan, 0, &Client::default()), Vec::new());
    driver.handshake(&mut out);
    driver.pop(Source { queue: "q", partitions: 1, partitions_max: 1, group: None }, 2, 0, &mut out);
    let mut input = data.to_vec();
    if let Some(nonce) = out.windows(NONCE.len()).find(|window| window.iter().all(u8::is_ascii_hexdigit)) {
        while let Some(at) = input.windows(NONCE.len()).position(|window| window == NONCE) {
            input[at..at + NONCE.len()].copy_from_slice(nonce);
        }
    }
    let mut events = Vec::new();
    let mut on = |event: driver::Event<'_>| events.push(format!("{:?}", std::mem::discriminant(&event)));
    let _or_garbled = driver.decode(&input[..split], &mut on).and_then(|taken| driver.decode(&input[taken..], &mut on));
    events
}
