//! The end of an upgrade: Kafka's transactions are refused until the last older broker has gone and an operator has turned
//! their feature on. From then on they work at every broker, and there is no way back. If the older version has features of
//! its own, the same goes for those that it lacks.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use queen_testing::{Response, free_port};
use serde_json::{Value, json};

use crate::{
    RunError,
    broker::Broker,
    http::Connection,
    kafka::{KafkaError, Producer},
};

/// The route of the features.
pub const FEATURES: &str = "/api/v1/system/features";

const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;

/// Follows the last upgrade of a run.
pub struct LastUpgrade {
    older_has_features: bool,
    /// The upgraded brokers: the address for HTTP, and that for Kafka's clients.
    upgraded: Vec<(SocketAddr, SocketAddr)>,
}

impl LastUpgrade {
    /// Begins with brokers of an older version, which has made the store with all its features if it has any.
    pub fn new(older_has_features: bool) -> Self {
        Self { older_has_features, upgraded: Vec::new() }
    }

    /// Gives a broker a Kafka listener from its next start on.
    pub fn prepare(&mut self, broker: &mut Broker) {
        let kafka = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        broker.set("QUEEN_KAFKA", "true");
        broker.set("QUEEN_KAFKA_ADDR", &kafka.to_string());
        broker.set("QUEEN_KAFKA_ADVERTISED_ADDR", &kafka.to_string());
        self.upgraded.push((broker.address(), kafka));
    }

    /// Checks that no feature can be turned on while one of `brokers` is older, and that transactions are refused without theirs.
    pub fn check_refusals(&self, brokers: &[SocketAddr]) -> Result<(), RunError> {
        let mut older = brokers.iter().filter(|broker| self.upgraded.iter().all(|(http, _)| http != *broker));
        if let Some(&older) = older.next() {
            for &(http, _) in &self.upgraded {
                for feature in features_off(http)? {
                    check_refusal(http, &feature, older)?;
                }
            }
        }
        for &(_, kafka) in self.upgraded.iter().filter(|_| !self.older_has_features) {
            let error = Producer::init(kafka, "early").err();
            let is_refused =
                matches!(error, Some(KafkaError::Refused { code: TRANSACTIONAL_ID_AUTHORIZATION_FAILED, .. }));
            require(is_refused, || format!("while the feature is off, a producer at {kafka} gets {error:?}"))?;
        }
        Ok(())
    }

    /// Turns all features on at one broker, and runs transactions at each, the others first. Returns whether any was off.
    pub fn enable_and_transact(&self) -> Result<bool, RunError> {
        let off = features_off(self.upgraded[0].0)?;
        for feature in &off {
            let answer = enable(self.upgraded[0].0, feature)?;
            require(answer.status == 200, || format!("after the last upgrade, {feature} gets {}", answer.text()))?;
        }
        for (number, &(http, kafka)) in self.upgraded.iter().enumerate().rev() {
            let topic = format!("transactions-{number}");
            let failed = |error| RunError(format!("with the feature on, at {kafka}: {error}"));
            let mut producer = Producer::init(kafka, &topic).map_err(failed)?;
            request(http, "POST", "/api/v1/configure", &json!({"queue": topic}))?;
            producer.transact(&topic, r#""aborted""#, false).map_err(failed)?;
            producer.transact(&topic, r#""committed""#, true).map_err(failed)?;
            let pop = format!(
                "/api/v1/pop/queue/{topic}?group=g&subscriptionMode=all&batch=10&wait=true&timeout=10000&kafka=plain"
            );
            let popped = request(self.upgraded[0].0, "GET", &pop, &Value::Null)?;
            let messages = if popped.status == 200 { popped.json()["messages"].take() } else { Value::Null };
            let data: Vec<_> = messages.as_array().into_iter().flatten().map(|message| &message["data"]).collect();
            require(data == ["committed"], || {
                format!("of an abort and a commit at {kafka}, a pop gets {}", popped.text())
            })?;
        }
        Ok(!off.is_empty())
    }
}

/// Checks that `broker` does not turn a feature on while the broker `older` is connected.
pub fn check_refusal(broker: SocketAddr, feature: &str, older: SocketAddr) -> Result<(), RunError> {
    // It opens its connections when it needs them.
    request(older, "POST", "/api/v1/configure", &json!({"queue": "connected"}))?;
    let answer = enable(broker, feature)?;
    let names_it = answer.status == 409 && answer.text().contains("server processes");
    require(names_it, || {
        format!("beside an older broker, {broker} answers the PUT of {feature} with {}", answer.text())
    })
}

/// Checks that the older program refuses the store of a broker, which then starts again.
pub fn check_no_way_back(broker: &mut Broker, older: &Path) -> Result<(), RunError> {
    let log = broker.fail_to_replace(older)?;
    require(log.contains("newer broker"), || format!("the older broker gives no reason: {log}"))
}

/// Whether a broker is of a version that knows of features.
pub fn has_features(broker: SocketAddr) -> Result<bool, RunError> {
    Ok(request(broker, "GET", FEATURES, &Value::Null)?.status == 200)
}

fn features_off(broker: SocketAddr) -> Result<Vec<String>, RunError> {
    let features = request(broker, "GET", FEATURES, &Value::Null)?.json()["features"].take();
    let features = features.as_array().ok_or_else(|| RunError(format!("{broker} lists no features")))?;
    let off = features.iter().filter(|feature| feature["enabled"] == false);
    Ok(off.filter_map(|feature| Some(feature["name"].as_str()?.to_owned())).collect())
}

fn enable(broker: SocketAddr, feature: &str) -> Result<Response, RunError> {
    request(broker, "PUT", FEATURES, &json!({"enable": [feature]}))
}

/// Sends a request on a connection of its own. `Null` stands for no body.
pub fn request(broker: SocketAddr, method: &str, path: &str, body: &Value) -> Result<Response, RunError> {
    let body = (!body.is_null()).then(|| body.to_string());
    let answer = Connection::new([broker]).request(method, path, body.as_deref());
    answer.map_err(|error| RunError(format!("{method} {path} at {broker}: {error}")))
}

/// Fails the run with this text unless a condition holds.
pub fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), RunError> {
    if holds { Ok(()) } else { Err(RunError(otherwise())) }
}
