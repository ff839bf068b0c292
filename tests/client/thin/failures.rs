//! Retries and failover.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use queen_client::{Call, Client, Config, Error, Pop, Push, Work};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::{LONG, assert_echoes, client_of, code, joined, start_call, start_echo, until};
use crate::{
    cluster::{MeshNode, SECRET, free_port, members, start},
    common::{Broker, Database, TIMEOUT},
};

/// A client of a server that fails the first request with a payload in this way, and the bodies of those requests.
fn failing_once(failure: Option<(u16, &'static str)>, success: &'static str) -> (Client, Arc<Mutex<Vec<String>>>) {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&bodies);
    let address = queen_testing::serve(move |request| {
        if !request.body.contains("payload") {
            return Some((200, String::new()));
        }
        let mut bodies = noted.lock().expect("a lock");
        bodies.push(request.body.clone());
        let (status, body) = if bodies.len() == 1 { failure? } else { (200, success) };
        Some((status, body.to_owned()))
    });
    (Client::new(format!("http://{address}")).expect("a client"), bodies)
}

#[tokio::test]
async fn only_what_is_safe_is_sent_again() {
    let stopping = Some((503, r#"{"code":"ephemeral_unavailable","error":"stopping"}"#));
    let failures =
        [(None, "connection_lost"), (Some((503, "<html>")), "bad_response"), (stopping, "ephemeral_unavailable")];
    for (failure, expected) in failures {
        let (client, bodies) = failing_once(failure, r#"[{"status":"duplicate"}]"#);
        let id = client.push("q", &1).await.expect("a second attempt");
        assert_eq!(bodies.lock().expect("a lock").iter().filter(|body| body.contains(&id)).count(), 2);

        let pushed = failing_once(failure, "{}").0.push_ephemeral("q", &1).await;
        assert_eq!(pushed.map_err(|error| error.code), if failure == stopping { Ok(()) } else { Err(expected.into()) });

        let reply = failing_once(failure, "{\"id\":0,\"reply\":7}\n").0.call::<u8>("q", &1).await;
        assert_eq!(reply.map_err(|error| error.code), if failure == stopping { Ok(7) } else { Err(expected.into()) });
    }
    for line in [
        "{\"id\":0,\"status\":503,\"code\":\"overloaded\"}\n",
        "{\"id\":0,\"status\":503,\"code\":\"ephemeral_unavailable\"}\n",
    ] {
        let (client, _) = failing_once(Some((200, line)), "{\"id\":0,\"reply\":7}\n");
        assert_eq!(client.call::<u8>("q", &1).await.expect("a second attempt"), 7);
    }
    let (client, _) = failing_once(Some((201, r#"[{"status":"failed","code":"why"}]"#)), "");
    assert_eq!(code(client.push("q", &1).await), "why");
}

#[tokio::test]
async fn a_worker_leaves_a_broker_that_refuses_its_pops() -> Result<(), Error> {
    let refusing = queen_testing::serve(|_| Some((200, r#"{"popError":{"status":503,"code":"overloaded"}}"#.into())));
    let broker = Broker::start(&[]);
    start_echo(&Client::new(Config::new([format!("http://{refusing}"), broker.url()]))?);
    assert_echoes(&client_of(&broker), 1).await;
    Ok(())
}

#[tokio::test]
async fn a_retried_pop_waits_only_for_the_rest_of_its_time() -> Result<(), Error> {
    let address = queen_testing::serve(|request| request.target.contains("wait=false").then(|| (204, String::new())));
    let pop = Pop::new("q").wait(Duration::from_millis(50));
    Client::new(format!("http://{address}"))?.pop(pop).await.map(drop)
}

#[tokio::test]
async fn without_a_broker_requests_end_at_their_timeout() -> Result<(), Error> {
    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("unix://{}/missing", directory.path().display());
    let client = Client::new(Config::from(url).timeout(Duration::from_millis(100)))?;
    let worker = start_echo(&client);
    assert_eq!(code(joined(start_call(&client, "q", 1)).await), "unreachable");
    assert_eq!(code(client.push("q", &1).await), "unreachable");
    assert!(!worker.is_finished());
    client.stop_workers();
    joined(worker).await
}

#[tokio::test]
async fn a_client_leaves_a_silent_broker() -> Result<(), Error> {
    let brokers = [Broker::start(&[]), Broker::start(&[])];
    let config = Config::new(brokers.iter().map(Broker::url));
    let caller = Client::new(config.clone().timeout(LONG))?;
    let open = start_call(&caller, "nobody", 1);
    until("an open request", || brokers.iter().any(|broker| broker.open_requests() == 1)).await;
    let (silent, healthy) = if brokers[0].open_requests() == 1 { (0, 1) } else { (1, 0) };
    brokers[silent].signal(Signal::STOP);
    start_echo(&client_of(&brokers[healthy]));

    let calling = async {
        let call = Call::new("nobody").timeout(Duration::from_millis(100));
        while code(caller.call::<u8>(call, &1).await) != "timeout" {}
        assert_echoes(&caller, 3).await;
    };
    let producer = Client::new(config.timeout(Duration::from_secs(2)))?;
    let pushing = async { while producer.push("q", &1).await.is_err() {} };
    timeout(TIMEOUT, async { tokio::join!(calling, pushing) }).await.expect("a failover");
    assert!(!open.is_finished(), "its broker may still answer in time");
    brokers[silent].signal(Signal::KILL);
    assert_eq!(code(joined(open).await), "connection_lost");
    Ok(())
}

#[tokio::test]
async fn a_caller_and_an_idle_worker_leave_a_silent_broker_before_any_timeout() -> Result<(), Error> {
    let brokers = [Broker::start(&[]), Broker::start(&[])];
    let config = Config::new(brokers.iter().map(Broker::url)).timeout(LONG);
    let (caller, worker) = (Client::new(config.clone())?, Client::new(config)?);
    start_echo(&worker);
    assert_echoes(&caller, 1).await;
    brokers[0].signal(Signal::STOP);
    let stuck = start_call(&caller, "nobody", 1);
    let calling = async {
        while brokers[1].open_requests() == 0 {
            start_call(&caller, "nobody", 1);
            sleep(Duration::from_millis(100)).await;
        }
        assert_echoes(&caller, 3).await;
    };
    timeout(TIMEOUT, calling).await.expect("both have moved");
    assert!(!stuck.is_finished(), "its broker may still answer in time");
    brokers[0].signal(Signal::KILL);
    Ok(())
}

#[tokio::test]
async fn a_client_stays_after_a_forwarding_error_and_repeats_only_what_was_not_sent() -> Result<(), Error> {
    for not_sent in [true, false] {
        let attempts = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&attempts);
        let forwarding = queen_testing::serve(move |request| {
            let error = format!(r#""status":503,"code":"ephemeral_forward_failed","notSent":{not_sent}}}"#);
            let id =
                serde_json::from_str::<serde_json::Value>(&request.body).expect("JSON")["requests"][0]["id"].clone();
            Some(match (request.body.contains("payload").then(|| counted.fetch_add(1, Relaxed) % 2), id.is_null()) {
                (None, _) => (200, String::new()),
                (Some(0), true) => (503, format!("{{{error}")),
                (Some(0), false) => (200, format!("{{\"id\":{id},{error}\n")),
                (Some(_), _) => (200, format!("{{\"id\":{id},\"reply\":7}}\n")),
            })
        });
        let other = queen_testing::serve(|_| Some((400, r#"{"code":"moved"}"#.into())));
        let client = Client::new(Config::new([forwarding, other].map(|address| format!("http://{address}"))))?;
        if !not_sent {
            assert_eq!(code(client.push_ephemeral("q", &1).await), "ephemeral_forward_failed");
        }
        client.push_ephemeral("q", &1).await?;
        if !not_sent {
            assert_eq!(code(client.call::<u8>("q", &1).await), "ephemeral_forward_failed");
        }
        assert_eq!((client.call::<u8>("q", &1).await?, attempts.load(Relaxed)), (7, 4));
    }
    Ok(())
}

#[tokio::test]
async fn clients_that_spread_begin_at_any_url() -> Result<(), Error> {
    let refusing = |name| queen_testing::serve(move |_| Some((400, format!(r#"{{"code":"{name}"}}"#))));
    let config = Config::new(["a", "b"].map(|name| format!("http://{}", refusing(name))));
    for (spread, count) in [(false, 1), (true, 2)] {
        let mut seen = BTreeSet::new();
        for _ in 0..40 {
            seen.insert(code(Client::new(config.clone().spread(spread))?.push("q", &1).await));
        }
        assert_eq!(seen.len(), count);
    }
    Ok(())
}

/// What the tasks of a load share.
#[derive(Default)]
struct Load {
    has_ended: AtomicBool,
    next_call: AtomicU64,
    replies: AtomicU64,
    pushes: AtomicU64,
    worked: Mutex<BTreeSet<u64>>,
}

impl Load {
    async fn call(self: Arc<Self>, client: Client) {
        while !self.has_ended.load(Relaxed) {
            let number = self.next_call.fetch_add(1, Relaxed);
            let call = client.call::<u64>(Call::new("echo").timeout(Duration::from_secs(2)), &number);
            if number.is_multiple_of(10) {
                let _dropped = timeout(Duration::from_millis(1), client.call::<u64>("nobody", &number)).await;
            }
            match timeout(TIMEOUT, call).await.expect("no call hangs") {
                Ok(reply) => {
                    assert_eq!(reply, number);
                    self.replies.fetch_add(1, Relaxed);
                }
                Err(error) => assert!(!error.code.contains("bad"), "{error}"),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn push(self: Arc<Self>, client: Client) {
        while !self.has_ended.load(Relaxed) {
            let number = self.pushes.fetch_add(1, Relaxed);
            client.push(Push::new("jobs").partition(&(number % 4).to_string()), &number).await.expect("a push");
        }
    }

    async fn work(self: Arc<Self>, client: Client) -> Result<(), Error> {
        let note = |message: queen_client::Message| {
            self.worked.lock().expect("a lock").insert(message.payload().expect("a number"));
            async { Ok::<_, Error>(()) }
        };
        client.work(Work::new("jobs").group("workers").concurrency(2).lease(Duration::from_secs(2)), note).await
    }

    async fn wait_for_progress(&self) {
        let counts = || {
            [self.replies.load(Relaxed), self.pushes.load(Relaxed), self.worked.lock().expect("a lock").len() as u64]
        };
        let before = counts();
        until("replies, pushes and jobs", || counts().iter().zip(before).all(|(now, before)| *now > before + 8)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL: ./test --all"]
async fn through_a_rolling_restart_and_kills_each_call_ends_and_each_push_is_stored_once() -> Result<(), Error> {
    let database = Database::new();
    let mesh_ports = [(); 3].map(|()| free_port());
    let mut brokers = [0, 1, 2].map(|index| {
        let peers = [mesh_ports[(index + 1) % 3], mesh_ports[(index + 2) % 3]];
        let node = MeshNode { id: &format!("queen-{index}"), port: mesh_ports[index], peers: &peers };
        start(
            &node,
            &[("DATABASE_URL", &database.url), ("QUEEN_SYNC_SECRET", SECRET), ("PORT", &free_port().to_string())],
        )
    });
    until("three members", || brokers.iter().all(|broker| members(broker).len() == 3)).await;
    let client = Client::new(Config::new(brokers.iter().map(Broker::url)).timeout(LONG))?;
    let load = Arc::new(Load::default());
    let mut tasks: Vec<_> = (0..8).map(|_| tokio::spawn(Arc::clone(&load).call(client.clone()))).collect();
    tasks.extend((0..2).map(|_| tokio::spawn(Arc::clone(&load).push(client.clone()))));
    let workers = [start_echo(&client), tokio::spawn(Arc::clone(&load).work(client.clone()))];

    load.wait_for_progress().await;
    for signal in [Signal::TERM, Signal::KILL] {
        for broker in &mut brokers {
            broker.signal(signal);
            broker.wait();
            broker.start_again();
            load.wait_for_progress().await;
        }
    }
    load.has_ended.store(true, Relaxed);
    for task in tasks {
        joined(task).await;
    }
    client.stop_workers();
    for worker in workers {
        joined(worker).await?;
    }
    until("no open request", || brokers.iter().all(|broker| broker.open_requests() == 0)).await;

    let mut stored: Vec<Option<u64>> = Vec::new();
    for partition in ["0", "1", "2", "3"] {
        client.push(Push::new("jobs").partition(partition), &()).await?;
        let pop = Pop::new("jobs").group("check").partition(partition).batch(1000).wait(TIMEOUT);
        while stored.pop_if(|last| last.is_none()).is_none() {
            let messages = client.pop(pop).await?;
            stored
                .extend(messages.iter().map(|message| message.payload::<Option<u64>>().expect("a number or the end")));
            client.ack(messages.last().expect("messages")).await?;
        }
    }
    stored.sort_unstable();
    assert_eq!(stored, (0..load.pushes.load(Relaxed)).map(Some).collect::<Vec<_>>());
    Ok(())
}
