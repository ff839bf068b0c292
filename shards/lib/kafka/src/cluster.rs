//! The brokers that clients are told of, and which of them a partition, a group or a transactional id belongs to.
//!
//! Every broker can serve every partition, because the log is in one database. Leaders only spread the load.

use std::{fmt, net::IpAddr};

/// The address at which clients reach a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Address {
    /// Reads `host:port` or `[v6]:port`. `None` for anything that a client cannot dial, such as a wildcard.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let is_name = |host: &&str| {
            host.len() < 256 && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').filter(|host| matches!(host.parse(), Ok(IpAddr::V6(_))))?,
            None => Some(host).filter(is_name)?,
        };
        let is_wildcard = host.is_empty() || host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        let port = port.parse().ok().filter(|&port| port > 0 && !is_wildcard)?;
        Some(Self { host: host.to_owned(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaNode {
    /// Its node id. A broker that is not part of a cluster has 0.
    pub id: i32,
    /// The advertised address of its first listener.
    pub address: Address,
    /// Its address for the clients of each extra listener, in the order in which this broker has those.
    pub extra_addresses: Vec<Address>,
}

impl KafkaNode {
    /// A broker with one listener.
    #[must_use]
    pub fn new(id: i32, address: Address) -> Self {
        Self { id, address, extra_addresses: Vec::new() }
    }

    /// Its address for each listener.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        [&self.address].into_iter().chain(&self.extra_addresses)
    }
}

/// The live brokers, by id. There is at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    nodes: Vec<KafkaNode>,
    /// Whether no broker leads more than its share of a topic.
    has_even_leaders: bool,
}

/// What is assigned to a broker. The number is the first byte of the hash.
#[derive(Clone, Copy)]
enum Domain {
    Partition = 1,
    Group = 2,
    Transaction = 3,
}

impl Cluster {
    /// This broker and others.
    pub fn new(own: KafkaNode, others: impl IntoIterator<Item = KafkaNode>) -> Self {
        let mut nodes: Vec<_> = others.into_iter().chain([own]).collect();
        nodes.sort_by_key(|node| node.id);
        Self { nodes, has_even_leaders: true }
    }

    /// The same with the leaders that older releases name: each partition's best-scoring broker. If brokers disagreed,
    /// producers would move with every Metadata response.
    #[must_use]
    pub fn with_uneven_leaders(self) -> Self {
        Self { has_even_leaders: false, ..self }
    }

    /// The same with the extra addresses that `of` gives for a node id.
    #[must_use]
    pub fn with_extra_addresses(mut self, of: impl Fn(i32) -> Vec<Address>) -> Self {
        self.nodes.iter_mut().for_each(|node| node.extra_addresses = of(node.id));
        self
    }

    /// The same without these brokers, which must not be all.
    pub(crate) fn without(mut self, ids: &[i32]) -> Self {
        self.nodes.retain(|node| !ids.contains(&node.id));
        self
    }

    /// The brokers.
    #[must_use]
    pub fn nodes(&self) -> &[KafkaNode] {
        &self.nodes
    }

    /// The id of the broker to which clients send administrative requests. Any broker would serve them.
    #[must_use]
    pub fn controller(&self) -> i32 {
        self.nodes[0].id
    }

    /// The ids of the leaders of a topic's partitions, by index. Each partition in turn goes to the best-scoring broker
    /// that has less than its share, so few of them move when a broker comes or goes.
    pub fn leaders<'a>(&'a self, topic: &'a str, width: u32) -> impl Iterator<Item = i32> + 'a {
        let share = if self.has_even_leaders { width.div_ceil(self.nodes.len() as u32) } else { width };
        let mut with_room = Vec::from_iter(self.nodes.iter().map(|node| (node.id, share)));
        (0..width).map(move |index| {
            let mut best = 0;
            if with_room.len() > 1 {
                let item = Fnv::of(Domain::Partition, format_args!("{topic}\0{index}"));
                best = (0..with_room.len()).rev().max_by_key(|&at| item.score(with_room[at].0)).unwrap_or_default();
            }
            let (id, room) = with_room[best];
            with_room[best].1 = room - 1;
            if room == 1 {
                with_room.remove(best);
            }
            id
        })
    }

    /// The coordinator of a group. The tenant plays no part.
    #[must_use]
    pub fn coordinator(&self, group: &str) -> &KafkaNode {
        self.owner(Domain::Group, format_args!("{group}"))
    }

    /// The coordinator of a transactional id. The tenant plays no part.
    #[must_use]
    pub fn transaction_coordinator(&self, id: &str) -> &KafkaNode {
        self.owner(Domain::Transaction, format_args!("{id}"))
    }

    /// Rendezvous hashing: the highest score wins, and of equal ones the lowest id.
    fn owner(&self, domain: Domain, item: fmt::Arguments<'_>) -> &KafkaNode {
        if let [only] = &self.nodes[..] {
            return only;
        }
        let item = Fnv::of(domain, item);
        self.nodes.iter().rev().max_by_key(|node| item.score(node.id)).expect("there is at least one")
    }
}

/// The state of FNV-1a with 64 bits. Brokers of all versions have to agree on the scores, so they never change.
#[derive(Clone, Copy)]
struct Fnv(u64);

impl Fnv {
    fn of(domain: Domain, item: fmt::Arguments<'_>) -> Self {
        Self(0xcbf2_9ce4_8422_2325).with(format_args!("{}\0{item}\0", domain as u8 as char))
    }

    fn with(mut self, text: fmt::Arguments<'_>) -> Self {
        fmt::write(&mut self, text).expect("hashing cannot fail");
        self
    }

    /// Adds a node id, and mixes the result with the finalizer of SplitMix64.
    fn score(self, node: i32) -> u64 {
        let Self(hash) = self.with(format_args!("{node}"));
        let hash = (hash ^ hash >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ hash >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^ hash >> 31
    }
}

impl fmt::Write for Fnv {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = text.bytes().fold(self.0, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Cluster {
        let node = |id| KafkaNode::new(id, Address::parse("[::1]:9092").unwrap());
        Cluster::new(node(2), [node(3), node(1)])
    }

    #[test]
    fn the_scores_of_partitions_never_change() {
        let score = |index: u32, node| Fnv::of(Domain::Partition, format_args!("orders\0{index}")).score(node);
        assert_eq!([score(0, 1), score(0, 2)], [0x0b1a_301a_d570_4724, 0x563e_299a_5ff8_6bb6]);
        assert_eq!([score(1, 1), score(7, 3)], [0x25b3_8eb2_f1c2_1846, 0x86b9_8cd3_7f13_1fc7]);
        let leaders = Vec::from_iter(three().with_uneven_leaders().leaders("orders", 8));
        assert_eq!([leaders[0], leaders[7]], [2, 1]);
    }

    #[test]
    fn no_broker_leads_more_than_its_share_of_a_topic() {
        for (topic, width) in (0..80).flat_map(|topic| [1, 3, 4, 9, 100].map(|width| (topic.to_string(), width))) {
            let leaders = Vec::from_iter(three().leaders(&topic, width));
            let most = (1..=3).map(|id| leaders.iter().filter(|leader| **leader == id).count()).max();
            assert_eq!((leaders.len(), most), (width as usize, Some(width.div_ceil(3) as usize)), "{topic}");
        }
    }

    #[test]
    fn few_partitions_move_between_the_others_when_a_broker_leaves() {
        let three = three();
        let two = Cluster::new(three.nodes()[0].clone(), [three.nodes()[1].clone()]);
        let moves = three.leaders("orders", 1024).zip(two.leaders("orders", 1024));
        assert!(moves.filter(|&(before, after)| before != 3 && before != after).count() < 50);
    }

    #[test]
    fn the_scores_of_groups_never_change() {
        let scores = [1, 2, 3].map(|node| Fnv::of(Domain::Group, format_args!("orders-consumer")).score(node));
        assert_eq!(scores, [0x3437_e6ea_2005_0dc2, 0xff65_307c_19dd_155e, 0x8f3d_a208_4947_94ac]);
        assert_eq!(three().coordinator("orders-consumer").id, 2);
    }

    #[test]
    fn the_scores_of_transactional_ids_never_change() {
        let scores = [1, 2].map(|node| Fnv::of(Domain::Transaction, format_args!("tx-1")).score(node));
        assert_eq!(scores, [0x56f5_e142_7f02_31ec, 0x7a60_7930_6c93_4186]);
        assert_eq!(["tx-1", "orders-consumer"].map(|id| three().transaction_coordinator(id).id), [2, 2]);
    }

    #[test]
    fn addresses_that_clients_cannot_dial_are_refused() {
        for text in ["host", ":9092", "0.0.0.0:9092", "[::]:9092", "::1:9092", "host:0", "host:65536", "SSL://host:1"] {
            assert_eq!(Address::parse(text), None, "{text}");
        }
    }
}
