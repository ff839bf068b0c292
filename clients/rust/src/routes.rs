//! The routes whose JSON the client passes on as it is: `configure`, and any other.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::{
    Client, Error, Result,
    brokers::{Request, WAIT_MAX},
    json::{append_payload, append_queue},
};

const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// The target of [`request`](Client::request).
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Route<'a> {
    target: &'a str,
    wait: Duration,
}

impl<'a> Route<'a> {
    /// A path with its query, percent-encoded. It lies below `/api/v1` unless it begins with a slash.
    pub fn new(target: &'a str) -> Self {
        Self { target, wait: Duration::ZERO }
    }

    /// How long the broker may hold the request, on top of the client's timeout. Five minutes at most.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: wait.min(WAIT_MAX), ..self }
    }
}

impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for Route<'a> {
    fn from(target: &'a T) -> Self {
        Self::new(target.as_ref())
    }
}

impl Client {
    /// Creates a durable queue or changes some of its options, and returns all of them. They are an object with the
    /// broker's names, such as `json!({ "preset": "jobs" })`.
    pub async fn configure(&self, queue: &str, options: &(impl Serialize + ?Sized)) -> Result<Value> {
        let mut body = Vec::new();
        append_queue(&mut body, "{", queue, None);
        append_payload(&mut body, r#","options":"#, options, "}")?;
        let options = self.post("configure", &body, None).await?.get_mut("options").map(Value::take);
        options.ok_or_else(|| Error::bad_response("the response has no options"))
    }

    /// Calls any route with the client's connections, token and errors. Returns its JSON, its text as a string, or null.
    /// It is repeated only if it has certainly had no effect.
    pub async fn request<'a>(&self, method: &str, route: impl Into<Route<'a>>, body: Option<&Value>) -> Result<Value> {
        let Route { target: route, wait } = route.into();
        let Some(method) = METHODS.into_iter().find(|known| known.eq_ignore_ascii_case(method)) else {
            return Err(Error::invalid_input(format!("the method must be one of {}", METHODS.join(", "))));
        };
        if !route.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::invalid_input("the route has a character that has to be percent-encoded"));
        }
        let body = &body.map(Value::to_string).unwrap_or_default().into_bytes();
        let text = self.brokers.send(Request { method: Some(method), route, body, wait, ..Request::default() }).await?;
        if text.is_empty() {
            return Ok(Value::Null);
        }
        Ok(serde_json::from_slice(&text).unwrap_or_else(|_| String::from_utf8_lossy(&text).into()))
    }
}
