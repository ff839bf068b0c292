//! Tests of the runtime. Compiled once for each form of the ring, once for epoll, and once for glommio.

use std::{
    cell::Cell,
    future::{Future, poll_fn},
    io::{self, ErrorKind, IoSlice, Read, Write},
    net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream as StdStream},
    rc::Rc,
    task::Poll,
    time::{Duration, Instant},
};

use queen_runtime::{
    Deadline, Executor, ExecutorError, ExecutorOptions, Notify, TcpListener, TcpStream, defer_to_turn_end,
    reserve_port, sleep, spawn_local, timeout, yield_now,
};
use queen_testing::{TIMEOUT, short_or_long};

use super::OPTIONS;

pub(super) fn run<F: Future<Output = T> + 'static, T: Send + 'static>(body: impl FnOnce() -> F + Send + 'static) -> T {
    Executor::spawn("test", OPTIONS, body).unwrap().join().unwrap()
}

fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, 0).into()
}

#[test]
fn a_panic_is_returned_by_join() {
    let handle = Executor::spawn("panics", OPTIONS, || async { panic!("on purpose") }).unwrap();
    assert!(matches!(handle.join(), Err(ExecutorError::Panicked)));
}

#[test]
fn an_executor_is_not_pinned_to_a_cpu_that_does_not_exist() {
    let spawned = Executor::spawn("nowhere", ExecutorOptions { cpu: Some(8_000), ..OPTIONS }, || async {});
    assert!(matches!(spawned, Err(ExecutorError::Start(_))));
}

#[test]
fn a_dropped_task_is_cancelled_and_a_detached_one_runs() {
    run(|| async {
        let ran = Rc::new(Cell::new(0));
        let (dropped, detached) = (Rc::clone(&ran), Rc::clone(&ran));
        drop(spawn_local(async move { dropped.set(dropped.get() + 1) }));
        spawn_local(async move { detached.set(detached.get() + 10) }).detach();
        while ran.get() == 0 {
            yield_now().await;
        }
        assert_eq!(ran.get(), 10);
    });
}

#[test]
fn remaining_tasks_are_dropped_on_their_own_thread() {
    struct DropSender(std::sync::mpsc::Sender<std::thread::ThreadId>);
    impl Drop for DropSender {
        fn drop(&mut self) {
            self.0.send(std::thread::current().id()).unwrap();
        }
    }
    let (sender, dropped) = std::sync::mpsc::channel();
    let executor = run(move || async move {
        for wait in [false, true] {
            let kept = DropSender(sender.clone());
            spawn_local(async move {
                let _kept = kept;
                if wait {
                    std::future::pending::<()>().await;
                }
                sleep(Duration::from_secs(3_600)).await;
            })
            .detach();
        }
        yield_now().await;
        std::thread::current().id()
    });
    assert_eq!(dropped.iter().collect::<Vec<_>>(), [executor, executor]);
}

#[test]
fn a_task_that_panics_ends_its_executor() {
    let handle = Executor::spawn("panics", OPTIONS, || async {
        spawn_local(async { panic!("on purpose") }).detach();
        std::future::pending::<()>().await;
    });
    assert!(matches!(handle.unwrap().join(), Err(ExecutorError::Panicked)));
}

#[test]
fn notifications_before_the_wait_are_kept_as_one() {
    run(|| async {
        let notify = Notify::default();
        notify.notify();
        notify.notify();
        notify.wait().await;
        assert!(poll_fn(|cx| Poll::Ready(notify.poll_wait(cx))).await.is_pending());
        notify.notify();
        notify.wait().await;
    });
}

#[test]
fn two_executors_wake_each_other() {
    use std::sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    };
    let turns: u64 = short_or_long(4_000, 20_000);
    /// Whose turn it is, by parity, and the wakers of both players.
    #[derive(Default)]
    struct Table {
        turn: AtomicU64,
        players: [Mutex<Option<std::task::Waker>>; 2],
    }
    let table = Arc::new(Table::default());
    let players = [0_u64, 1].map(|me| {
        let table = Arc::clone(&table);
        let play = move || async move {
            let me_at = usize::try_from(me).unwrap();
            poll_fn(|cx| {
                *table.players[me_at].lock().unwrap() = Some(cx.waker().clone());
                let turn = table.turn.load(Ordering::SeqCst);
                if turn % 2 == me && turn < turns {
                    table.turn.store(turn + 1, Ordering::SeqCst);
                    let other = table.players[1 - me_at].lock().unwrap().clone();
                    if let Some(other) = other {
                        other.wake();
                    }
                }
                if table.turn.load(Ordering::SeqCst) >= turns { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        };
        Executor::spawn("plays", OPTIONS, play).unwrap()
    });
    for player in players {
        player.join().unwrap();
    }
}

#[test]
fn a_task_that_yields_lets_sockets_and_timers_be_served() {
    run(|| async {
        let listener = TcpListener::bind(loopback()).unwrap();
        let address = listener.local_addr().unwrap();
        let served = Rc::new(Cell::new(false));
        let done = Rc::clone(&served);
        spawn_local(async move {
            sleep(Duration::from_millis(2)).await;
            let _stream = listener.accept().await.unwrap();
            done.set(true);
        })
        .detach();
        let client = std::thread::spawn(move || StdStream::connect(address).unwrap());
        // This task is busy all the time. Only its yields let anything else happen.
        while !served.get() {
            yield_now().await;
        }
        client.join().unwrap();
    });
}

#[test]
fn a_deadline_is_never_early() {
    run(|| async {
        for after_us in [0, 1, 300, 1_000, 1_700, 5_300] {
            let at = Instant::now() + Duration::from_micros(after_us);
            queen_runtime::sleep_until(at).await;
            assert!(Instant::now() >= at);
        }
        sleep(Duration::from_micros(1)).await;
    });
}

#[test]
fn a_deadline_waits_without_being_polled_again() {
    run(|| async {
        let mut deadline = Deadline::default();
        let mut polls = 0;
        for _ in 0..5 {
            deadline.set(Some(Instant::now() + Duration::from_micros(1_500)));
            poll_fn(|cx| {
                polls += 1;
                deadline.poll(cx)
            })
            .await;
        }
        // One poll to wait, unless the time has passed already, and one when it has come. A timer that fires early
        // would add many.
        assert!(polls <= 10, "{polls} polls");
    });
}

#[test]
fn a_deadline_moves_earlier_and_later() {
    run(|| async {
        let hour = Duration::from_secs(3_600);
        let mut deadline = Deadline::default();
        let mut polled = 0;
        let started = Instant::now();
        poll_fn(|cx| {
            polled += 1;
            if polled == 1 {
                deadline.set(Some(started + hour));
                assert!(deadline.poll(cx).is_pending());
                deadline.set(Some(started + 2 * hour));
                assert!(deadline.poll(cx).is_pending());
                deadline.set(Some(started + Duration::from_millis(2)));
            }
            deadline.poll(cx)
        })
        .await;
        assert!(started.elapsed() < hour);
        assert_eq!(deadline.at(), None);
    });
}

/// Accepts one connection of `client`, which runs on a thread of its own, and passes it to `serve`.
fn serve_one<F, T>(
    address: SocketAddr,
    client: impl FnOnce(StdStream) + Send + 'static,
    serve: impl FnOnce(TcpStream) -> F + Send + 'static,
) -> T
where
    F: Future<Output = T> + 'static,
    T: Send + 'static,
{
    run(move || async move {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let client = std::thread::spawn(move || client(StdStream::connect(address).unwrap()));
        let served = serve(listener.accept().await.unwrap()).await;
        // The client ends once it has read what was served. The listener has to stay open until then.
        client.join().unwrap();
        served
    })
}

async fn read(stream: &mut TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    poll_fn(|cx| stream.poll_read(cx, buffer)).await
}

#[test]
fn a_stream_reads_and_writes_over_ipv4_and_ipv6() {
    for address in [loopback(), (Ipv6Addr::LOCALHOST, 0).into()] {
        let client = |mut stream: StdStream| {
            stream.write_all(b"question").unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            assert_eq!(answer, "the answer");
        };
        serve_one(address, client, |mut stream| async move {
            let mut buffer = [0; 64];
            let mut length = 0;
            while length < 8 {
                length += read(&mut stream, &mut buffer[length..]).await.unwrap();
            }
            assert_eq!(&buffer[..length], b"question");
            let slices = [IoSlice::new(b"the "), IoSlice::new(b"answer")];
            assert_eq!(poll_fn(|cx| stream.poll_write_vectored(cx, &slices)).await.unwrap(), 10);
        });
    }
}

#[test]
fn after_a_client_closes_its_half_reads_return_nothing_and_answers_still_reach_it() {
    let client = |mut stream: StdStream| {
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert_eq!(answer, "late");
    };
    serve_one(loopback(), client, |mut stream| async move {
        assert_eq!(read(&mut stream, &mut [0; 8]).await.unwrap(), 0);
        assert_eq!(poll_fn(|cx| stream.poll_write(cx, b"late")).await.unwrap(), 4);
        stream.shutdown(Shutdown::Write).unwrap();
    });
}

#[test]
fn a_stream_moves_to_another_executor_with_its_unread_bytes() {
    let client = |mut stream: StdStream| {
        stream.write_all(b"1").unwrap();
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        stream.write_all(b"2").unwrap();
        stream.read_exact(&mut byte).unwrap();
        assert_eq!(&byte, b"b");
    };
    serve_one(loopback(), client, |mut stream| async move {
        let mut byte = [0];
        read(&mut stream, &mut byte).await.unwrap();
        // A read waits when the connection moves.
        assert!(poll_fn(|cx| Poll::Ready(stream.poll_read(cx, &mut byte))).await.is_pending());
        assert_eq!(poll_fn(|cx| stream.poll_write(cx, b"a")).await.unwrap(), 1);
        let fd = stream.into_fd();
        let moved = Executor::spawn("other", OPTIONS, move || async move {
            let mut stream = TcpStream::from_fd(fd).unwrap();
            let mut byte = [0];
            assert_eq!(read(&mut stream, &mut byte).await.unwrap(), 1);
            assert_eq!(&byte, b"2");
            assert_eq!(poll_fn(|cx| stream.poll_write(cx, b"b")).await.unwrap(), 1);
        });
        moved.unwrap().join().unwrap();
    });
}

#[test]
fn a_dropped_stream_is_closed() {
    let client = |mut stream: StdStream| assert_eq!(stream.read(&mut [0; 8]).unwrap(), 0);
    serve_one(loopback(), client, |stream| async move { drop(stream) });
}

#[test]
fn a_reserved_port_is_ours_alone_and_our_listeners_share_it() {
    run(|| async {
        let reserved = reserve_port(loopback()).unwrap();
        let address = reserved.address();
        assert_ne!(address.port(), 0);
        let taken = reserve_port(address).map(|_| ()).unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);

        let listeners = [TcpListener::bind(address).unwrap(), TcpListener::bind(address).unwrap()];
        assert_eq!(reserve_port(address).map(|_| ()).unwrap_err().kind(), ErrorKind::AddrInUse);

        // The socket that reserves the port takes no connection: each goes to one of the listeners.
        let mut clients = Vec::new();
        for _ in 0..16 {
            clients.push(StdStream::connect(address).unwrap());
            poll_fn(|cx| {
                let mut accepted = listeners.iter().map(|listener| listener.poll_accept(cx));
                accepted.find(Poll::is_ready).map_or(Poll::Pending, |stream| stream.map(Result::unwrap))
            })
            .await;
        }
        drop(listeners);
        drop(clients);
        // The kernel closes a listener once its ring has ended the poll.
        while StdStream::connect(address).is_ok() {
            yield_now().await;
        }
        assert!(StdStream::connect(address).is_err(), "connections are refused when no listener is left");
    });
}

#[test]
fn a_port_that_only_listeners_use_cannot_be_reserved() {
    run(|| async {
        let listener = TcpListener::bind(loopback()).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(reserve_port(address).map(|_| ()).unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(listener);
    });
}

#[test]
fn a_task_that_keeps_waking_itself_lets_timers_be_served() {
    run(|| async {
        let _busy = spawn_local(poll_fn(|cx| {
            cx.waker().wake_by_ref();
            Poll::<()>::Pending
        }));
        sleep(Duration::from_millis(1)).await;
    });
}

#[test]
fn a_deferred_task_runs_after_those_that_were_ready_and_is_not_deferred_again() {
    run(|| async {
        let has_run = Rc::new(Cell::new(false));
        let other = Rc::clone(&has_run);
        spawn_local(async move { other.set(true) }).detach();
        let mut polls = 0;
        poll_fn(|cx| {
            polls += 1;
            if defer_to_turn_end(cx) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        assert_eq!((polls, has_run.get()), (2, true));
    });
}

/// Both ends of a new connection.
async fn connect(listener: &TcpListener) -> (TcpStream, TcpStream) {
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, listener.accept().await.unwrap())
}

#[test]
fn a_connection_to_a_port_without_a_listener_is_refused() {
    run(|| async {
        let reserved = reserve_port(loopback()).unwrap();
        let error = TcpStream::connect(reserved.address()).await.map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn a_connection_that_arrives_while_an_accept_is_cancelled_is_still_there() {
    run(|| async {
        let listener = TcpListener::bind(loopback()).unwrap();
        assert!(timeout(Duration::from_millis(1), listener.accept()).await.is_none());
        let _client = StdStream::connect(listener.local_addr().unwrap()).unwrap();
        let deadline = Instant::now() + TIMEOUT;
        while listener.accept_now().unwrap().is_none() {
            assert!(Instant::now() < deadline, "the connection is lost");
            yield_now().await;
        }
    });
}

#[test]
fn the_end_of_a_peer_is_noticed_behind_unread_bytes() {
    run(|| async {
        let (mut client, mut server) = connect(&TcpListener::bind(loopback()).unwrap()).await;
        assert!(!server.may_read_now());
        assert_eq!(poll_fn(|cx| client.poll_write(cx, b"ab")).await.unwrap(), 2);
        assert_eq!(read(&mut server, &mut [0]).await.unwrap(), 1);
        assert!(server.may_read_now() && !server.has_ended_now());
        spawn_local(async move { drop(client) }).detach();
        poll_fn(|cx| server.poll_ended(cx)).await;
        assert!(server.has_ended_now());
    });
}

#[test]
fn a_write_of_several_slices_waits_for_room() {
    run(|| async {
        let (mut client, mut server) = connect(&TcpListener::bind(loopback()).unwrap()).await;
        let bytes = vec![7; 64 * 1024];
        let slices = [IoSlice::new(&[]), IoSlice::new(&bytes), IoSlice::new(&bytes)];
        let mut sent = 0;
        while let Poll::Ready(n) = poll_fn(|cx| Poll::Ready(client.poll_write_vectored(cx, &slices))).await {
            sent += n.unwrap();
        }
        let received = spawn_local(async move {
            let (mut buffer, mut received) = (vec![0; 64 * 1024], 0);
            while let n @ 1.. = read(&mut server, &mut buffer).await.unwrap() {
                received += n;
            }
            received
        });
        let last = poll_fn(|cx| client.poll_write_vectored(cx, &slices)).await.unwrap();
        drop(client);
        assert!(last > 0);
        assert_eq!(received.await, sent + last);
    });
}

/// glommio has no turns.
#[cfg(not(feature = "glommio"))]
#[test]
fn a_task_that_is_woken_in_a_turn_joins_those_that_are_deferred_to_its_end() {
    run(|| async {
        let defer = || poll_fn(|cx| Poll::Ready(defer_to_turn_end(cx)));
        let wake = Rc::new(Notify::default());
        let woken = Rc::clone(&wake);
        let late = spawn_local(async move {
            woken.wait().await;
            defer().await
        });
        let early = [spawn_local(defer()), spawn_local(defer())];
        spawn_local(async move { wake.notify() }).detach();
        assert!(late.await);
        for task in early {
            assert!(task.await);
        }
    });
}

#[test]
fn a_task_that_never_rests_does_not_hold_up_a_deferred_one() {
    run(|| async {
        let _restless = spawn_local(async {
            loop {
                yield_now().await;
            }
        });
        let mut is_first = true;
        poll_fn(
            |cx| if std::mem::take(&mut is_first) && defer_to_turn_end(cx) { Poll::Pending } else { Poll::Ready(()) },
        )
        .await;
    });
}
