//! The mesh role on real sockets, beside a store role that is too busy to answer.

use std::{
    cell::RefCell,
    future::poll_fn,
    net::{Ipv4Addr, SocketAddr},
    rc::Rc,
};

use queen_contracts::mesh::{MeshAnswer, MeshAsk, MeshProtocol, ROLE_COUNT, mesh_role_id};
use queen_fabric::port::{Incoming, MeshOptions, Port, Ticket, mesh};
use queen_mesh::{Config, MeshConfig, Peer};
use queen_runtime::{self as rt, Executor, Notify};
use queen_testing::{TIMEOUT, free_port};
use queen_wire::mesh::{Identity, Message, PartitionHint, QueueName, Secret};

/// So long that no test sees a peer go for its silence.
const SILENCE_MS: u64 = 600_000;

/// A running mesh role. The test stands in for its store role.
struct Broker {
    store: Port<MeshProtocol>,
    stop: Rc<Notify>,
    /// What the store role has got and not answered.
    unanswered: Rc<RefCell<Vec<(Ticket, Message)>>>,
    arrived: Rc<Notify>,
}

impl Broker {
    /// Starts one of the brokers that have these ports.
    fn start(ports: &[u16], index: usize) -> Self {
        let others = ports.iter().filter(|&&port| port != ports[index]);
        let node = Config {
            me: Identity {
                server_id: index.to_string(),
                http_addr: "http://unused".to_owned(),
                epoch: 1,
                lacks_users: false,
            },
            peers: others.map(|&port| Peer { host: Ipv4Addr::LOCALHOST.to_string(), port }).collect(),
            secret: Secret::new("s3cret"),
            legacy: false,
            heartbeat_ms: 1_000,
            dead_ms: SILENCE_MS,
            member_ttl_ms: SILENCE_MS,
        };
        let config = MeshConfig { alone: None, node, listen: SocketAddr::from((Ipv4Addr::LOCALHOST, ports[index])) };
        let mut lanes = mesh::<MeshProtocol>(ROLE_COUNT, MeshOptions::default());
        let (role, store) = (lanes.remove(1).open(), lanes.remove(0).open());
        let stop = Rc::new(Notify::default());
        let stopped = Rc::clone(&stop);
        let run = async move {
            queen_mesh::run(config, role, futures_util::stream::empty(), stopped.wait(), || (), || ())
                .await
                .expect("a free port")
        };
        rt::spawn_local(run).detach();
        let broker =
            Self { store: store.clone(), stop, unanswered: Rc::default(), arrived: Rc::new(Notify::default()) };
        let (unanswered, arrived) = (Rc::clone(&broker.unanswered), Rc::clone(&broker.arrived));
        rt::spawn_local(async move {
            while let Incoming::Ask { ticket, ask: MeshAsk::Received(message) } =
                poll_fn(|cx| store.poll_incoming(cx)).await
            {
                unanswered.borrow_mut().push((ticket, *message));
                arrived.notify();
            }
        })
        .detach();
        broker
    }

    async fn ask(&self, ask: MeshAsk) -> MeshAnswer {
        self.store.ask_parked(mesh_role_id(ROLE_COUNT), ask).await.answer
    }

    async fn say(&self, message: Message) {
        self.ask(MeshAsk::Say { message: Box::new(message), dropped_locally: 0 }).await;
    }

    async fn wait_for_members(&self, ids: &[&str]) {
        let mut seen = 0;
        loop {
            let answer = rt::timeout(TIMEOUT, self.ask(MeshAsk::WatchMembers { seen })).await;
            let Some(MeshAnswer::Members(now)) = answer else { panic!("the members did not become {ids:?}") };
            if now.members.iter().map(|member| &*member.id).eq(ids.iter().copied()) {
                return;
            }
            seen = now.version;
        }
    }

    /// Answers all that the store role has got, and returns it.
    async fn take_turn(&self) -> Vec<Message> {
        while self.unanswered.borrow().is_empty() {
            self.arrived.wait().await;
        }
        let answer = |(ticket, message)| {
            self.store.answer(ticket, MeshAnswer::Done);
            message
        };
        self.unanswered.take().into_iter().map(answer).collect()
    }
}

/// Runs a test with two brokers that know each other, and the ports of these and a third.
fn with_two_of_three(test: impl AsyncFnOnce(Broker, Broker, [u16; 3]) + Send + 'static) {
    let executor = Executor::spawn("mesh", Default::default(), || async {
        let ports = [free_port(), free_port(), free_port()];
        let (busy, other) = (Broker::start(&ports, 0), Broker::start(&ports, 1));
        busy.wait_for_members(&["0", "1"]).await;
        other.wait_for_members(&["0", "1"]).await;
        test(busy, other, ports).await;
    });
    executor.expect("an executor").join().expect("the test passes");
}

#[test]
fn a_broker_that_is_behind_with_hints_sees_others_join_and_leave() {
    with_two_of_three(async |busy, other, ports| {
        // Together they are more than may wait.
        let place =
            PartitionHint { queue: "q".repeat(200), partition: Some("p".repeat(2_000)), ..PartitionHint::default() };
        for _ in 0..500 {
            other.say(Message::Available(vec![place.clone(); 10])).await;
        }
        let _third = Broker::start(&ports, 2);
        busy.wait_for_members(&["0", "1", "2"]).await;
        other.stop.notify();
        busy.wait_for_members(&["0", "2"]).await;
    });
}

#[test]
fn a_store_role_that_is_behind_gets_many_messages_in_a_turn_and_in_order() {
    with_two_of_three(async |busy, other, _| {
        let change = |number: u32| Message::ConfigSet(QueueName { queue: number.to_string(), tenant: None });
        let sent: Vec<_> = (0..500).map(change).collect();
        for message in &sent {
            other.say(message.clone()).await;
        }
        let (mut received, mut turns) = (Vec::new(), 0);
        while received.len() < sent.len() {
            received.extend(rt::timeout(TIMEOUT, busy.take_turn()).await.expect("more messages"));
            turns += 1;
        }
        assert_eq!(received, sent);
        assert!(turns <= sent.len() / 10, "{turns} turns");
    });
}
