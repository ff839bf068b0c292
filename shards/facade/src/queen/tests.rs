//! The client against a server whose sockets the test holds. Both run on one executor.

use std::{future::poll_fn, pin::pin};

use futures_util::future::{Either, join, select};
use queen_runtime::{Executor, ExecutorOptions, TcpListener, TcpStream, reserve_port};
use queen_testing::TIMEOUT;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

/// Runs a test with a client and the port that it calls.
fn run(test: impl AsyncFnOnce(Queen, Server) + Send + 'static) {
    let body = || async {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let queen = client(listener.local_addr().expect("it is bound").port());
        rt::timeout(TIMEOUT, test(queen, Server(listener))).await.expect("the test ends");
    };
    Executor::spawn("queen-test", ExecutorOptions::default(), body).expect("an executor").join().expect("no panic");
}

fn client(port: u16) -> Queen {
    Queen::new(Arc::new(QueenConfig::new(&format!("http://127.0.0.1:{port}"), None, false).expect("it is valid")))
}

async fn call(queen: &Queen, call: Call) -> Result<Answer, Cause> {
    queen.call(&Credential::PROCESS, call).await.map_err(|refusal| refusal.cause)
}

async fn status(queen: &Queen, made: Call) -> Result<u16, Cause> {
    call(queen, made).await.map(|answer| answer.status)
}

fn write() -> Call {
    Call::post("/write", "{}")
}

struct Server(TcpListener);

struct Peer(TcpStream);

impl Server {
    /// The next connection, once a request has begun to arrive on it.
    async fn request(&self) -> Peer {
        let mut peer = Peer(self.0.accept().await.expect("a connection"));
        assert!(peer.read().await > 0);
        peer
    }

    async fn answer(&self, response: &str) -> Peer {
        let mut peer = self.request().await;
        peer.write(response.as_bytes()).await;
        peer
    }
}

impl Peer {
    async fn read(&mut self) -> usize {
        poll_fn(|cx| self.0.poll_read(cx, &mut [0; 4096])).await.unwrap_or(0)
    }

    async fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            bytes = &bytes[poll_fn(|cx| self.0.poll_write(cx, bytes)).await.expect("the client reads")..];
        }
    }
}

#[test]
fn a_connection_is_used_again_until_the_server_has_closed_it() {
    run(async |queen, server| {
        let (first, mut peer) = join(status(&queen, Call::get("/")), server.answer(OK)).await;
        let (second, ()) = join(status(&queen, Call::get("/")), async {
            peer.read().await;
            peer.write(OK.as_bytes()).await;
        })
        .await;
        drop(peer);
        while queen.idle.borrow()[0].is_open() {
            rt::yield_now().await;
        }
        let (third, _peer) = join(status(&queen, write()), server.answer(OK)).await;
        assert_eq!([first, second, third], [Ok(200); 3]);
    });
}

#[test]
fn a_read_is_sent_again_if_its_connection_is_lost_but_a_write_is_not() {
    run(async |queen, server| {
        let (_, mut peer) = join(status(&queen, write()), server.answer(OK)).await;
        let (read, mut peer) = join(status(&queen, Call::get("/")), async {
            peer.read().await;
            drop(peer);
            server.answer(OK).await
        })
        .await;
        // So it is young enough for a write however slow the machine is.
        queen.idle.borrow_mut()[0].used += TIMEOUT;
        let lose = async {
            peer.read().await;
            drop(peer);
        };
        assert_eq!((read, join(status(&queen, write()), lose).await.0), (Ok(200), Err(Cause::Unavailable)));
        assert!(server.0.accept_now().expect("it listens").is_none());
    });
}

#[test]
fn a_call_that_is_dropped_closes_its_connection_and_gives_up_its_turn() {
    run(async |queen, server| {
        let queen = Queen { short_calls: Semaphore::new(1), ..queen };
        let mut peer = match select(Box::pin(status(&queen, write())), Box::pin(server.request())).await {
            Either::Left((answer, _)) => panic!("nobody has answered: {answer:?}"),
            Either::Right((peer, _)) => peer,
        };
        while peer.read().await > 0 {}
        assert_eq!(join(status(&queen, write()), server.answer(OK)).await.0, Ok(200));
    });
}

#[test]
fn long_polls_that_use_all_their_turns_do_not_delay_a_short_call() {
    run(async |queen, server| {
        let queen = Rc::new(Queen { long_polls: Semaphore::new(1), short_calls: Semaphore::new(1), ..queen });
        let _polls = [(); 2].map(|()| {
            let queen = Rc::clone(&queen);
            rt::spawn_local(async move { status(&queen, write().waiting(WAIT_MAX)).await })
        });
        let _waiting = server.request().await;
        assert_eq!(join(status(&queen, write()), server.answer(OK)).await.0, Ok(200));
    });
}

#[test]
fn a_refusal_is_heard_although_the_server_has_not_read_the_request() {
    run(async |queen, server| {
        let refuse =
            async { drop(server.answer("HTTP/1.1 429 \r\nretry-after: 2\r\ncontent-length: 0\r\n\r\n").await) };
        let (answer, ()) = join(status(&queen, Call::post("/write", vec![b' '; 16 << 20])), refuse).await;
        assert_eq!(answer, Err(Cause::Throttled { pause_ms: 2000 }));
        assert!(queen.idle.borrow().is_empty());
    });
}

#[test]
fn an_answer_that_is_too_large_cut_short_or_not_http_is_refused() {
    run(async |queen, server| {
        for response in ["HTTP/1.1 200 OK\r\ncontent-length: 999999999999\r\n\r\n", &OK[..OK.len() - 1], "SSH-2.0\r\n"]
        {
            let (answer, ()) = join(status(&queen, write()), async { drop(server.answer(response).await) }).await;
            assert_eq!(answer, Err(Cause::Unavailable), "{response}");
        }
    });
}

#[test]
fn a_large_answer_waits_for_the_budget_and_a_small_one_does_not() {
    const BYTES: usize = 100_000;
    run(async |queen, server| {
        let budget = &queen.config.answers;
        budget.resize(BYTES as u64);
        let (head, body) = ("HTTP/1.1 200 OK\r\nconnection: close\r\n", " ".repeat(BYTES));
        let chunked = format!("{head}transfer-encoding: chunked\r\n\r\n{BYTES:x}\r\n{body}\r\n0\r\n\r\n");
        let first = join(call(&queen, write()), server.answer(&chunked)).await.0.expect("there is room");
        assert_eq!((first.body.len(), budget.free(), budget.overdrawn()), (BYTES, 0, 0));

        let sized = format!("{head}content-length: {BYTES}\r\n\r\n{body}");
        let mut second = pin!(join(status(&queen, write()), server.answer(&sized)));
        assert!(rt::timeout(Duration::from_millis(30), &mut second).await.is_none());
        drop(first);
        assert_eq!((second.await.0, budget.free()), (Ok(200), BYTES as u64));

        budget.resize(0);
        assert_eq!(join(status(&queen, write()), server.answer(OK)).await.0, Ok(200));
    });
}

#[test]
fn nothing_is_written_while_queen_is_away_and_the_first_call_after_that_gets_through() {
    run(async |_, _| {
        let port = reserve_port(([127, 0, 0, 1], 0).into()).expect("a port");
        let queen = client(port.address().port());
        for _ in 0..2 {
            let answers = futures_util::future::join_all((0..20).map(|_| status(&queen, write()))).await;
            assert_eq!(answers, [Err(Cause::Unreached); 20]);
        }
        let server = Server(TcpListener::bind(port.address()).expect("it is reserved"));
        assert_eq!(join(status(&queen, write()), server.answer(OK)).await.0, Ok(200));
    });
}

#[test]
fn the_token_of_the_process_is_not_used_for_another_tenant() {
    run(async |queen, _server| {
        let refused = queen.call(&Credential::on_behalf_of(TenantId([7; 16])), write()).await;
        assert_eq!(refused.err().map(|refusal| refusal.cause), Some(Cause::Forbidden));
    });
}
