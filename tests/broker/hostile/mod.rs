//! What a broker on an open port has to handle: broken framing, broken JSON, clients that are slow, disconnect, or use
//! up all file descriptors. Each gets a clear error or a correct response, the process survives, and a bystander that
//! waits on another connection is not affected.

mod clients;
mod corners;
mod fields;
mod framing;
mod json;

use crate::common::{Broker, Connection, Response, eventually, payloads};
use serde_json::json;

const PUSH: &str = "/api/v1/ephemeral/push";
const BAD_REQUEST: (u16, &str) = (400, "ephemeral_bad_request");

/// A broker with a bystander: a client whose pop waits during the test.
struct Fixture {
    broker: Broker,
    bystander: Connection,
}

impl Fixture {
    fn new() -> Self {
        Self::with(&[])
    }

    fn with(settings: &[(&str, &str)]) -> Self {
        let broker = Broker::start(settings);
        let mut bystander = broker.connect();
        bystander.send_pop("queue=bystander&wait=true&timeout=300000&autoAck=true");
        eventually("the bystander's waiting pop", || (broker.parked() == 1).then_some(()));
        Self { broker, bystander }
    }

    fn connect(&self) -> Connection {
        self.broker.connect()
    }

    /// Sends `bytes` on a new connection. Asserts that the broker responds with this error and closes the connection.
    #[track_caller]
    fn expect_error_and_close(&self, bytes: impl AsRef<[u8]>, error: (u16, &str)) {
        let mut hostile = self.connect();
        // The broker may answer and close before it has read everything.
        let _ = hostile.try_send(bytes);
        assert_fails(&hostile.response(), error);
        assert!(hostile.is_closed_by_peer(), "the connection is closed after broken framing");
    }

    /// Sends a well-framed request. Asserts that the response is this error and that the connection stays usable.
    #[track_caller]
    fn expect_error(&self, method: &str, target: &str, body: impl AsRef<[u8]>, error: (u16, &str)) {
        let mut client = self.connect();
        assert_fails(&client.request(method, target, body.as_ref()), error);
        assert_eq!(client.get("/health").status, 200, "the connection stays usable");
    }

    /// Asserts that the process is alive and that a push still wakes the bystander.
    #[track_caller]
    fn assert_unharmed(mut self) {
        self.broker.assert_alive();
        self.connect().push("bystander", json!("calm"));
        assert_eq!(payloads(&self.bystander.popped()), [json!("calm")]);
    }
}

#[track_caller]
fn assert_fails(response: &Response, (status, code): (u16, &str)) {
    assert_eq!(response.failure(), (status, code.to_owned()), "{}", response.text());
}

/// The body of a push with `messages` as its list of messages.
fn push_body(messages: &str) -> String {
    format!(r#"{{"queue":"q","messages":{messages}}}"#)
}
