//! The plan of a run: everything that the command line, a scenario file or an SLA file can set, validated.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use crate::{
    access::{Credentials, Tls},
    leaders::Leaders,
};

/// A lease lasts this long, plus twice the work of its jobs.
const LEASE_MARGIN: Duration = Duration::from_secs(5);

/// How long the broker waits for a reply at most. It is shorter than the answer timeout.
pub(crate) const REPLY_TIMEOUT_MAX: Duration = Duration::from_secs(25);

/// How long a call may take in a cluster, besides its work. One that has died with its worker holds up its requester
/// until then.
const CLUSTER_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The plan of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The load pattern.
    pub scenario: Scenario,
    /// The protocol and the kind of queue.
    pub driver: DriverKind,
    /// The brokers, at least one.
    pub targets: Vec<Target>,
    /// What is shown to them.
    pub credentials: Credentials,
    /// Set when the run is prepared, if the targets belong to a Kafka cluster of several brokers.
    pub leaders: Option<Arc<Leaders>>,
    /// How many copies a Kafka topic or a JetStream stream has, if the user has said so.
    pub replicas: Option<usize>,
    /// How long a worker of `jobs` or `request-reply` takes for each message.
    pub work: Duration,
    /// How long after its due time the reply to a call is of use.
    pub deadline: Option<Duration>,
    /// What a lease of `jobs` holds in Queen's durable queues.
    pub lease_mode: LeaseMode,
    /// When requests are sent.
    pub pacing: Pacing,
    /// The length of the measured part, which follows the warm-up.
    pub duration: Duration,
    /// How long the run warms up before it measures. The messages of the warm-up are checked too.
    pub warmup: Duration,
    /// Connections that push, and as many that pop where the scenario has both. `request-reply` and `churn` use `pairs`
    /// instead.
    pub connections: usize,
    /// Pairs of a requester and a worker for `request-reply` and `churn`, with a connection for each side.
    pub pairs: usize,
    /// Requests that a connection may have in flight at once (HTTP pipelining where the driver is HTTP).
    pub depth: usize,
    /// Messages per push, and the maximum number of messages per pop.
    pub batch: usize,
    /// Queues or subjects that the load is spread over.
    pub queues: usize,
    /// Partitions of each queue.
    pub partitions: usize,
    /// How partitions (and queues) are chosen.
    pub spread: Spread,
    /// Consumer groups of `fan-out`.
    pub groups: usize,
    /// Long polls of `parked`.
    pub parked: usize,
    /// How many partitions the messages of one push go to, round-robin. 1 is a push to a single partition.
    pub across: usize,
    /// Messages that are pushed before `durable-pop`, `durable-push` or `jobs` begins, evenly to all partitions.
    pub prefill: usize,
    /// The sizes of payloads.
    pub size: Size,
    /// The share of a payload's filler that does not compress, 0 to 1.
    pub incompressible: f64,
    /// The configs that Kafka's topics are created with.
    pub topic_configs: TopicConfigs,
    /// Whether ephemeral queues are declared as sharded.
    pub is_sharded: bool,
    /// How `request-reply` and `churn` make a round trip.
    pub style: Style,
    /// Makes payloads, arrivals and choices the same in every run.
    pub seed: u64,
    /// The cores, each with an executor pinned to it. Without any, one executor runs unpinned.
    pub cpus: Vec<usize>,
}

impl Plan {
    /// The brokers that get load.
    #[must_use]
    pub fn brokers(&self) -> &[Target] {
        self.leaders.as_ref().map_or(&self.targets, |leaders| leaders.brokers())
    }

    /// Whether there are several brokers, so that what fails at one is retried.
    #[must_use]
    pub fn is_cluster(&self) -> bool {
        self.brokers().len() > 1
    }

    /// Whether messages have ids, by which the broker knows a retry.
    pub(crate) fn has_ids(&self) -> bool {
        self.is_cluster() && matches!(self.driver, DriverKind::Durable | DriverKind::JetStream)
    }

    /// The targets as the user wrote them.
    #[must_use]
    pub fn urls(&self) -> String {
        self.targets.iter().map(|target| target.url.as_str()).collect::<Vec<_>>().join(",")
    }

    /// How many copies a Kafka topic or a JetStream stream gets.
    pub(crate) fn replicas(&self) -> usize {
        self.replicas.unwrap_or(self.brokers().len().min(3))
    }

    /// How long a pop holds its messages. `None` if it acknowledges them at once.
    pub(crate) fn lease(&self) -> Option<Duration> {
        (self.scenario == Scenario::Jobs).then(|| self.batch_work().saturating_mul(2).saturating_add(LEASE_MARGIN))
    }

    fn batch_work(&self) -> Duration {
        self.work.saturating_mul(u32::try_from(self.batch).unwrap_or(u32::MAX))
    }

    /// How long a requester waits in a cluster.
    pub(crate) fn cluster_call_timeout(&self) -> Duration {
        self.batch_work().saturating_add(CLUSTER_CALL_TIMEOUT).min(REPLY_TIMEOUT_MAX)
    }

    /// How long the broker waits for the reply to a pipelined call.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.deadline.unwrap_or(if self.is_cluster() { self.cluster_call_timeout() } else { REPLY_TIMEOUT_MAX })
    }

    /// How long an answer may take, besides the time that a pop waits. JetStream does not answer at all if a leader dies,
    /// and its clients retry after five seconds.
    pub(crate) fn answer_timeout(&self) -> Duration {
        Duration::from_secs(if self.driver == DriverKind::JetStream && self.is_cluster() { 5 } else { 30 })
    }
}

/// The load pattern of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Only pushes. The queue is bounded so that it never fills up: it drops its oldest messages, where the broker
    /// supports that.
    Push,
    /// Only pops, from a queue that is kept filled.
    Pop,
    /// Some connections push and others pop. Latency counts from the due time of the push to the delivery.
    PushPop,
    /// A request to a worker and its reply.
    RequestReply,
    /// One producer and `groups` consumer groups, each of which receives every message. Latency counts for each
    /// delivery.
    FanOut,
    /// `parked` idle long polls, each on a queue of its own, then one push to each. Latency counts from push to
    /// delivery.
    Parked,
    /// Like `RequestReply`, with a new inbox for every request.
    Churn,
    /// A third each of push-pop, request-reply and fan-out, at the same time.
    Mixed,
    /// Pushes to durable queues. After the measured part all messages are read back and checked.
    DurablePush,
    /// Pushes `prefill` messages first, then pops them as fast as possible. Ends when all of them are popped.
    DurablePop,
    /// Of each pair, one connection pushes a message while a pop of the other waits for it. One message is in flight at
    /// a time.
    DurablePipe,
    /// Workers pop durable messages with a lease, take `work` for each, and acknowledge them. Latency counts from the due
    /// time of the push to the answer to the ack.
    Jobs,
}

impl Scenario {
    /// Whether the scenario requires durable queues.
    #[must_use]
    pub fn is_durable(self) -> bool {
        matches!(self, Self::DurablePush | Self::DurablePop | Self::DurablePipe | Self::Jobs)
    }
}

/// The protocol and the kind of queue that a run uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverKind {
    /// HTTP, the ephemeral queues of any Queen broker.
    Queen,
    /// HTTP, the durable queues of any Queen broker.
    Durable,
    /// Kafka topics, without consumer groups.
    Kafka,
    /// Core NATS.
    Nats,
    /// Streams of NATS's JetStream.
    JetStream,
    /// Redis lists: LPUSH and BRPOP.
    Redis,
    /// Rembus: calls and publications.
    Rembus,
}

impl DriverKind {
    /// Whether the broker writes the messages to disk.
    #[must_use]
    pub fn is_on_disk(self) -> bool {
        matches!(self, Self::Durable | Self::Kafka | Self::JetStream)
    }

    /// Whether a queue has a number of replicas.
    #[must_use]
    pub fn has_replicas(self) -> bool {
        matches!(self, Self::Kafka | Self::JetStream)
    }

    /// Whether messages arrive without a pop.
    pub(crate) fn has_subscriptions(self) -> bool {
        matches!(self, Self::Nats | Self::Rembus)
    }

    /// Whether a consumer has one request at a time. A fetch needs the offsets from the last one, and the messages of two
    /// pulls cannot be told apart.
    pub(crate) fn pops_serially(self) -> bool {
        matches!(self, Self::Kafka | Self::JetStream)
    }

    /// Whether the server sends a line in plain text before the handshake of TLS.
    pub(crate) fn greets_before_tls(self) -> bool {
        matches!(self, Self::Nats | Self::JetStream)
    }
}

/// The address of a broker.
#[derive(Clone, Debug)]
pub struct Target {
    /// The URL as the user wrote it, for reports.
    pub url: String,
    /// The address that it resolved to.
    pub address: Address,
    /// The value of the HTTP header `Host`.
    pub host: String,
    /// Its TLS, if it speaks that.
    pub tls: Option<Tls>,
}

/// Where connections go.
#[derive(Clone, Debug)]
pub enum Address {
    /// A TCP port.
    Tcp(SocketAddr),
    /// A Unix socket.
    Unix(std::path::PathBuf),
}

impl Address {
    /// Resolves `HOST:PORT`. It prefers IPv4: a broker that binds 0.0.0.0 is not reachable at ::1, to which `localhost` may
    /// resolve.
    pub(crate) fn resolve(host: &str) -> io::Result<Self> {
        let address = host.to_socket_addrs()?.min_by_key(|address| !address.is_ipv4());
        address.map(Self::Tcp).ok_or_else(|| io::Error::other("the host name has no address"))
    }
}

impl Target {
    /// What follows `Host: ` in a request: its value, and the lines of the credentials. The last line is not ended.
    pub(crate) fn headers(&self, credentials: &Credentials) -> String {
        let Credentials { token, tenant, .. } = credentials;
        let token = token.iter().map(|token| format!("\r\nAuthorization: Bearer {}", token.reveal()));
        let tenant = tenant.iter().map(|tenant| format!("\r\nx-queen-tenant: {tenant}"));
        std::iter::once(self.host.clone()).chain(token).chain(tenant).collect()
    }
}

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pacing {
    /// At a fixed rate, no matter whether earlier requests were answered. Latency counts from the due time of a
    /// request.
    Open {
        /// Messages due per second, over all connections. For `request-reply`: requests.
        rate_per_s: f64,
        /// How they are spaced.
        arrivals: Arrivals,
    },
    /// Each request follows the answer to the last one. Blind to stalls, because the requests that a stall delays never
    /// fall due.
    Closed,
}

/// The option `leaseMode` of a durable queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseMode {
    /// A partition has one lease at a time.
    Partition,
    /// Several workers share a partition.
    Message,
}

/// How due times are spaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Evenly.
    Constant,
    /// Randomly, as from many independent users.
    Poisson,
}

/// How keys are chosen among many.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Spread {
    /// All keys equally often.
    Uniform,
    /// Round-robin.
    Turns,
    /// Each producer keeps to one key.
    Own,
    /// By rank, with this exponent: the first keys are far more frequent.
    Zipf(f64),
}

/// The size of a payload in bytes, including its quotes. The header and the checksum take 43 bytes; smaller sizes are
/// refused. The rest is filler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Size {
    /// All the same.
    Fixed(usize),
    /// Uniformly distributed between two sizes, both inclusive.
    Uniform {
        /// The smallest.
        min: usize,
        /// The largest.
        max: usize,
    },
    /// The sizes in a file, used one after the other. Each line has a size in bytes.
    File(PathBuf),
}

/// Names and values of a Kafka topic's configs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicConfigs(pub Vec<(String, String)>);

/// The requests that make up a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// Push and pop on both sides: four requests, supported by any Queen broker.
    PushPop,
    /// `request` and `exchange`: two requests.
    Verbs,
    /// `requests` and `serve`: many calls share a connection and a batch, as in Queen's own clients.
    Pipelined,
}
