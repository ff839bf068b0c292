//! Drives clients/rust for the conformance suite. ../README.md has the protocol.

use std::{cell::RefCell, collections::HashMap, fs, future::ready, io, process::exit, rc::Rc, time::Duration};

use queen_client::{
    Call, Client, Config, DeadLetter, DeadLetters, Error, Message, Pop, Push, Redrive, Request, Schedule, Serve,
    Transaction, Work, WorkerError,
    rustls::{
        ClientConfig, RootCertStore, crypto,
        pki_types::{CertificateDer, pem::PemObject},
    },
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    task,
    time::{sleep, timeout},
};
use tracing_subscriber::filter::LevelFilter;

/// Calls each setter whose value is present.
macro_rules! with {
    ($options:expr, $($setter:ident: $value:expr),* $(,)?) => {{
        let options = $options;
        $(let options = match $value {
            Some(value) => options.$setter(value),
            None => options,
        };)*
        options
    }};
}

fn emit(line: Value) {
    println!("{line}");
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn millis(value: &Value) -> Option<Duration> {
    value.as_u64().map(Duration::from_millis)
}

/// The types allow no negative count, so that becomes the wrong one that they do allow.
fn count(value: &Value) -> Option<usize> {
    value.as_i64().map(|count| count.try_into().unwrap_or(0))
}

fn pairs(headers: &Value) -> Vec<(&str, &str)> {
    headers.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), text(value))).collect()
}

fn ok(result: Result<impl Serialize, Error>) -> Result<Value, Error> {
    result.map(|value| json!(value))
}

/// Gets each line of the log in one write.
struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        emit(json!({ "event": "log", "text": String::from_utf8_lossy(line) }));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reports the end of a handler, also if that is dropped.
struct Ending<'a> {
    payload: &'a Value,
    why: &'static str,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        emit(json!({ "event": "ended", "payload": self.payload, "why": self.why }));
    }
}

fn trusting(file: &str) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(file).expect("a certificate")).expect("an authority");
    #[allow(deprecated, reason = "newer versions of rustls advise a provider with post-quantum algorithms")]
    let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into());
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
    builder.with_root_certificates(roots).with_no_client_auth()
}

fn config_of(options: &Value) -> Config {
    let reading = |file: String| move || ready(fs::read_to_string(&file));
    let hook = |headers: Value| {
        move || Vec::from_iter(pairs(&headers).into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())))
    };
    let on_change = |from: &str, to: &str| emit(json!({ "event": "broker", "from": from, "to": to }));
    with!(
        Config::new(list(&options["urls"]).iter().map(text)).on_broker_change(on_change),
        timeout: millis(&options["timeoutMs"]),
        spread: options["spread"].as_bool(),
        tls: options["caFile"].as_str().map(trusting),
        token: options["token"].as_str(),
        token_with: options["tokenFile"].as_str().map(str::to_owned).map(reading),
        headers: options.get("headers").cloned().map(hook),
    )
}

fn push_of<'a>(given: &'a Value, headers: &'a [(&str, &str)]) -> Push<'a> {
    with!(
        Push::new(text(&given["queue"])).headers(headers),
        partition: given["partition"].as_str(),
        transaction_id: given["transactionId"].as_str(),
        delay: millis(&given["delayMs"]),
    )
}

fn show_letter(letter: &DeadLetter) -> Result<Value, Error> {
    let (payload, DeadLetter { id, headers, partition, group, error, .. }) = (letter.payload::<Value>()?, letter);
    Ok(json!({
        "id": id, "payload": payload, "headers": headers, "partition": partition, "group": group, "error": error,
    }))
}

struct Driver {
    client: Client,
    messages: RefCell<HashMap<String, Message>>,
}

impl Driver {
    async fn act(&self, payload: &Value, message: Option<&Message>) -> Result<(), WorkerError> {
        let mut ending = Ending { payload, why: "cancelled" };
        ending.why = match (millis(&payload["sleepMs"]), message) {
            (None, _) => "done",
            (Some(time), Some(message)) => timeout(time, message.lease_lost()).await.map_or("done", |()| "leaseLost"),
            (Some(time), None) => {
                sleep(time).await;
                "done"
            }
        };
        std::thread::sleep(millis(&payload["blockMs"]).unwrap_or_default());
        if payload["exit"] == true {
            exit(1);
        }
        if let Some(text) = payload["throws"].as_str() {
            return Err(io::Error::other(text).into());
        }
        if let Some(code) = payload["fails"].as_str() {
            return Err(WorkerError::new(code, "as asked"));
        }
        if let Some((queue, message)) = payload["passOn"].as_str().zip(message) {
            self.client.transaction(Transaction::new().ack(message).push(queue, payload)).await?;
        }
        Ok(())
    }

    async fn on_call(&self, request: Request<Value>) -> Result<Value, WorkerError> {
        emit(json!({ "event": "started", "payload": request.payload, "headers": request.headers }));
        self.act(&request.payload, None).await?;
        Ok(request.payload)
    }

    async fn on_job(&self, message: Message) -> Result<(), WorkerError> {
        let (payload, Message { headers, attempts, .. }) = (message.payload::<Value>()?, &message);
        emit(json!({ "event": "started", "payload": payload, "headers": headers, "attempts": attempts }));
        self.act(&payload, Some(&message)).await
    }

    fn keep(&self, message: Message) -> Result<Value, Error> {
        let (payload, Message { id, headers, partition, attempts, .. }) = (message.payload::<Value>()?, &message);
        let shown =
            json!({ "id": id, "payload": payload, "headers": headers, "partition": partition, "attempts": attempts });
        self.messages.borrow_mut().insert(id.clone(), message);
        Ok(shown)
    }

    fn kept(&self, id: &Value) -> Message {
        self.messages.borrow()[text(id)].clone()
    }

    async fn transact(&self, given: &Value) -> Result<Vec<Value>, Error> {
        let acks = Vec::from_iter(list(&given["acks"]).iter().map(|id| self.kept(id)));
        let pushes = Vec::from_iter(list(&given["pushes"]).iter().map(|push| (push, pairs(&push["headers"]))));
        let mut transaction = acks.iter().fold(Transaction::new(), Transaction::ack);
        for (push, headers) in &pushes {
            transaction = transaction.push(push_of(push, headers), &push["payload"]);
        }
        self.client.transaction(list(&given["keys"]).iter().fold(transaction, Transaction::key)).await
    }

    async fn result(&self, given: &Value) -> Result<Value, Error> {
        let (client, queue, payload) = (&self.client, text(&given["queue"]), &given["payload"]);
        let (group, partition) = (given["group"].as_str(), given["partition"].as_str());
        let (concurrency, lease) = (count(&given["concurrency"]), millis(&given["leaseMs"]));
        let headers = pairs(&given["headers"]);
        match text(&given["op"]) {
            "call" => {
                let (deadline, fail_fast) = (millis(&given["deadlineMs"]), given["failFast"].as_bool());
                let call = with!(Call::new(queue), partition: partition, deadline: deadline, fail_fast: fail_fast);
                client.call(call.headers(&headers), payload).await
            }
            "serve" => {
                let serve = with!(Serve::new(queue), partition: partition, concurrency: concurrency);
                ok(client.serve_calls(serve, |request| self.on_call(request)).await)
            }
            "echo" => {
                let echo = |request: Request<Value>| async { Ok::<_, WorkerError>(request.payload) };
                ok(client.serve_calls(Serve::new(queue), echo).await)
            }
            "work" => {
                let work = with!(Work::new(queue), group: group, concurrency: concurrency, lease: lease);
                ok(client
                    .work(with!(work, time_limit: millis(&given["timeLimitMs"])), |message| self.on_job(message))
                    .await)
            }
            "push" => ok(client.push(push_of(given, &headers), payload).await),
            "pushMany" => ok(client.push_many(push_of(given, &headers), list(&given["payloads"])).await),
            "pop" => {
                let (batch, wait) = (count(&given["batch"]), millis(&given["waitMs"]));
                let pop = with!(Pop::new(queue), group: group, partition: partition, batch: batch, wait: wait);
                client.pop(with!(pop, lease: lease)).await?.into_iter().map(|message| self.keep(message)).collect()
            }
            "ack" => ok(client.ack(&self.kept(&given["message"])).await),
            "nack" => {
                let message = self.kept(&given["message"]);
                ok(client.nack(&message, text(&given["error"]), millis(&given["retryAfterMs"])).await)
            }
            "transaction" => ok(self.transact(given).await),
            "configure" => client.configure(queue, &given["options"]).await,
            "schedule" => {
                let timer = with!(Schedule::new(queue).headers(&headers), partition: partition);
                let delay = millis(&given["delayMs"]).unwrap_or_default();
                ok(client.schedule(timer, text(&given["key"]), payload, delay).await)
            }
            "cancel" => ok(client.cancel(queue, text(&given["key"])).await),
            "deadLetters" => {
                let options = with!(DeadLetters::new(queue), group: group, limit: count(&given["limit"]));
                client.dead_letters(options).await?.iter().map(show_letter).collect()
            }
            "redrive" => {
                let ids = given["ids"].as_array().map(|ids| Vec::from_iter(ids.iter().map(text)));
                ok(client.redrive(with!(Redrive::new(queue), group: group, ids: ids.as_deref())).await)
            }
            "request" => client.request(text(&given["method"]), text(&given["route"]), given.get("body")).await,
            "close" => {
                client.close().await;
                Ok(Value::Null)
            }
            op => panic!("unknown op {op}"),
        }
    }

    async fn run(self: Rc<Self>, command: Value) {
        emit(match self.result(&command).await {
            Ok(result) => json!({ "id": command["id"], "ok": result }),
            Err(Error { code, message, reason, worker_error, .. }) => {
                let code = if code == "invalid_input" { "invalid" } else { &code };
                let mut error = json!({ "code": code, "message": message, "reason": reason });
                if let Some(WorkerError { code, message, .. }) = worker_error.as_deref() {
                    (error["workerCode"], error["message"]) = (json!(code), json!(message));
                }
                json!({ "id": command["id"], "error": error })
            }
        });
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(|| Log).init();
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        exit(2)
    }));
    let options: Value = serde_json::from_str(&std::env::args().nth(1).ok_or("the options are missing")?)?;
    let driver = Rc::new(Driver { client: Client::new(config_of(&options))?, messages: RefCell::default() });
    let stops_at_signal = options["stopsAtSignal"] == true;
    if stops_at_signal {
        driver.client.close_on_signal()?;
    }
    let (sender, mut lines) = mpsc::channel(4096);
    std::thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).all(|line| sender.blocking_send(line).is_ok())
    });
    let running = async {
        while let Some(line) = lines.recv().await {
            let command: Value = serde_json::from_str(&line)?;
            if stops_at_signal && matches!(text(&command["op"]), "serve" | "work") {
                driver.run(command).await;
                break;
            }
            task::spawn_local(Rc::clone(&driver).run(command));
        }
        Ok(())
    };
    task::LocalSet::new().run_until(running).await
}
