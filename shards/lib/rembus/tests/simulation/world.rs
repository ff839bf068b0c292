//! Brokers, components and the links between them.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    rc::Rc,
};

use bytes::Bytes;
use queen_auth::{ANONYMOUS, Operation, Permission, ResourceType, Users};
use queen_rembus::{
    cbor::Reader,
    frame::{self, Flags, Frame, Publication, Status},
    pattern,
    router::{Config, Grant, Host, LinkId, Output, Policy, Router, close_code},
};
use queen_testing::Random;

use crate::{
    component::{Component, args, number_of},
    rules,
};

const METHODS: [&str; 4] = ["add", "sub", "mul", "div"];
const TOPICS: [&str; 5] = ["a/b", "a/c", "d", "a/*", "**"];
const PUBLISHED: [&str; 3] = ["a/b", "a/c", "d"];

/// Nobody has a key.
pub struct NoKeys;

impl Host for NoKeys {
    fn is_queue(&self, _: &str, _: &str) -> bool {
        false
    }
    fn note_subscribed(&self, _: &str, _: &str) {}
    fn grant(&self, _: &str) -> Result<Grant, Box<str>> {
        Err("no pin is valid".into())
    }
    fn is_key(&self, _: &[u8]) -> bool {
        false
    }
    fn has_signed(&self, _: &[u8], _: &[u8], _: &[u8]) -> bool {
        false
    }
    fn can_sign(&self) -> bool {
        false
    }
    fn sign(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

pub fn config(name: &str, seed: u64) -> Config {
    Config {
        name: name.into(),
        version: "test",
        port: 8338,
        policy: Policy::FirstUp,
        overwrites: false,
        needs_proof: false,
        relays: true,
        upstreams: Vec::new(),
        admins: BTreeSet::from(["admin".into()]),
        names_max: 1000,
        topics_max: 1000,
        tables_bytes_max: 1 << 20,
        reserved_bytes_max: 1 << 20,
        calls_max: 1000,
        unacked_max: 1000,
        seed,
    }
}

/// One end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Broker(usize),
    Component(usize),
}

/// An open link with the messages on their way to each end.
struct Link {
    ends: [End; 2],
    ways: [VecDeque<Bytes>; 2],
}

pub struct World {
    random: Random,
    now_ms: u64,
    brokers: Vec<Router<NoKeys>>,
    /// Which broker dials which, by the place in the list.
    dials: Vec<(usize, usize)>,
    components: Vec<Component>,
    /// The broker of each component.
    homes: Vec<usize>,
    links: BTreeMap<LinkId, Link>,
    last_link: u64,
    published: u64,
    /// Publications that may come more than once.
    repeatable: BTreeSet<u64>,
    /// Components with the publications that were on their way when they moved. Both of their brokers may deliver those.
    overtaken: BTreeSet<(u64, u64)>,
    /// Those of all brokers.
    users: Option<Rc<Users>>,
    /// The users with the topics that rules deny them. Links between brokers are anonymous.
    denied: BTreeSet<(String, &'static str)>,
}

impl World {
    /// A line, a ring or any connected graph of three to eight brokers, with up to a dozen components.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let count = random.within(3..=8) as usize;
        let mut edges: Vec<(usize, usize)> = (1..count).map(|at| (at, at - 1)).collect();
        match random.below(3) {
            0 => {}
            1 => edges.push((0, count - 1)),
            _ => {
                let from_any = |at: usize, random: &mut Random| (at, random.below(at));
                edges = (1..count).map(|at| from_any(at, &mut random)).collect();
                for _ in 0..random.below(4) {
                    let (one, other) = (random.below(count), random.below(count));
                    if one != other && !edges.contains(&(one, other)) && !edges.contains(&(other, one)) {
                        edges.push((one, other));
                    }
                }
            }
        }
        // Either of two brokers may be above the other.
        let dials = edges.into_iter().map(|(one, other)| if random.chance(50) { (one, other) } else { (other, one) });
        let dials = dials.collect();
        let brokers = (0..count).map(|at| Router::new(config(&format!("broker-{at}"), random.next_u64()), NoKeys, 0));
        let brokers = brokers.collect();
        let components: Vec<_> = (0..random.within(2..=12))
            .map(|number| Component::new(number, random.chance(70).then(|| format!("c{number}"))))
            .collect();
        let homes = components.iter().map(|_| random.below(count)).collect();
        let (links, last_link) = (BTreeMap::new(), 0);
        Self {
            random,
            now_ms: 0,
            brokers,
            dials,
            components,
            homes,
            links,
            last_link,
            published: 0,
            repeatable: BTreeSet::new(),
            overtaken: BTreeSet::new(),
            users: None,
            denied: BTreeSet::new(),
        }
    }

    /// The same with a user for each component.
    pub fn with_users(seed: u64) -> Self {
        let mut world = Self { users: Some(rules::users()), ..Self::new(seed) };
        (0..world.brokers.len()).for_each(|at| world.give_users(at));
        world
    }

    fn give_users(&mut self, at: usize) {
        if let Some(users) = &self.users {
            self.brokers[at].set_users(Rc::clone(users), false);
            self.brokers[at].set_store(&format!("store-{at}"));
        }
    }

    /// Denies a user a topic, or removes all its rules.
    fn change_rules(&mut self, users: &Users) {
        let user = if self.random.chance(30) {
            ANONYMOUS.into()
        } else {
            format!("u{}", self.random.below(self.components.len()))
        };
        if self.random.chance(30) {
            rules::remove_rules(users, &user);
            self.denied.retain(|(other, _)| *other != user);
        } else {
            let topic = if self.random.chance(50) { self.random.pick(&METHODS) } else { self.random.pick(&PUBLISHED) };
            rules::add_rule(users, &user, Permission::Deny, (Operation::All, ResourceType::Topic, topic));
            self.denied.insert((user, topic));
        }
        self.review();
    }

    fn review(&mut self) {
        for at in 0..self.brokers.len() {
            let mut links = self.brokers[at].open_links();
            links.sort_unstable();
            links.into_iter().for_each(|link| self.brokers[at].review_link(link, self.now_ms));
            self.collect(at);
        }
    }

    /// Removes all rules. A component does not repeat a command that was refused, so each has to send its `setup` again.
    /// Brokers have to find each other's topics by themselves.
    fn remove_all_rules(&mut self, users: &Users) {
        std::mem::take(&mut self.denied).iter().for_each(|(user, _)| rules::remove_rules(users, user));
        self.review();
        let of_components = self.links.iter().filter(|(_, link)| matches!(link.ends[0], End::Component(_)));
        for link in of_components.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.close(link, None);
        }
    }

    /// Checks that a frame names no topic that its receiver is denied. A publication may be one that it has had before.
    fn check_sent(&self, to: End, message: &[u8], is_resend: bool) {
        let topic = match Frame::read(message).expect("a frame") {
            Frame::Publication(_) if is_resend => return,
            Frame::Publication(Publication { topic, args, .. }) if pattern::is_pattern(topic) => {
                let mut args = Reader::new(args);
                args.array().and_then(|_| args.text()).expect("the real topic comes first")
            }
            Frame::Publication(Publication { topic, .. })
            | Frame::Call { topic, .. }
            | Frame::Command { topic, .. } => topic,
            _ => return,
        };
        let user = if let End::Component(at) = to { format!("u{at}") } else { ANONYMOUS.into() };
        assert!(!self.denied.iter().any(|denied| (&denied.0, denied.1) == (&user, topic)), "{user} was sent {topic}");
    }

    pub fn run(mut self) {
        self.connect_all();
        let users = self.users.clone();
        for _ in 0..600 {
            if let Some(users) = users.as_ref().filter(|_| self.random.chance(4)) {
                self.change_rules(users);
            }
            match self.random.below(100) {
                0..60 => self.move_message(),
                60..75 => self.change_component(),
                75..85 => drop(self.call()),
                85..95 => drop(self.publish()),
                95 => self.break_link(),
                96 => self.restart_broker(),
                97 if self.random.chance(30) => self.move_component(),
                97 => self.connect_all(),
                _ => self.pass(self.random.clone().below(3_000)),
            }
        }
        if let Some(users) = &users {
            self.remove_all_rules(users);
        }
        // A broker closes a link whose login began under other rules, and its peer dials again.
        for _ in 0..2 {
            self.connect_all();
            self.settle();
        }
        self.check_calls();
        self.check_publications();
    }

    fn pass(&mut self, ms: u64) {
        self.random.next_u64();
        self.now_ms += ms;
        for at in 0..self.brokers.len() {
            self.brokers[at].turn(self.now_ms);
            self.collect_after(at, true);
        }
    }

    /// Opens every link that is not open.
    fn connect_all(&mut self) {
        for (at, (from, to)) in self.dials.clone().into_iter().enumerate() {
            if !self.is_linked(End::Broker(from), End::Broker(to)) {
                let link = self.open(End::Broker(from), End::Broker(to));
                self.brokers[to].accepted(link, None, self.now_ms);
                self.brokers[from].dialled(link, at, self.now_ms);
                self.collect(from);
                self.collect(to);
            }
        }
        for at in 0..self.components.len() {
            let home = self.homes[at];
            if !self.is_linked(End::Component(at), End::Broker(home)) {
                let link = self.open(End::Component(at), End::Broker(home));
                let grant = self.users.as_ref().map(|_| rules::token(&format!("u{at}"), &["read-write"]));
                self.brokers[home].accepted(link, grant, self.now_ms);
                let first = self.components[at].connected();
                self.links.get_mut(&link).expect("just opened").ways[1].extend(first.into_iter().map(Bytes::from));
            }
        }
    }

    fn is_linked(&self, one: End, other: End) -> bool {
        self.links.values().any(|link| link.ends == [one, other])
    }

    fn open(&mut self, one: End, other: End) -> LinkId {
        self.last_link += 1;
        self.links.insert(LinkId(self.last_link), Link { ends: [one, other], ways: Default::default() });
        LinkId(self.last_link)
    }

    fn break_link(&mut self) {
        let open: Vec<_> = self.links.keys().copied().collect();
        if let Some(link) = (!open.is_empty()).then(|| self.random.pick(&open)) {
            self.close(link, None);
        }
    }

    /// A broker that starts again has forgotten everything.
    fn restart_broker(&mut self) {
        let at = self.random.below(self.brokers.len());
        let own = self.links.iter().filter(|(_, link)| link.ends.contains(&End::Broker(at))).map(|(id, _)| *id);
        for link in own.collect::<Vec<_>>() {
            self.close(link, Some(End::Broker(at)));
        }
        self.brokers[at] = Router::new(config(&format!("broker-{at}"), self.random.next_u64()), NoKeys, self.now_ms);
        self.give_users(at);
    }

    /// A component finds its way to another broker.
    fn move_component(&mut self) {
        let at = self.random.below(self.components.len());
        let link = self.links.iter().find(|(_, link)| link.ends[0] == End::Component(at)).map(|(id, _)| *id);
        if let Some(link) = link {
            self.close(link, None);
        }
        self.homes[at] = self.random.below(self.brokers.len());
        for message in self.links.values().flat_map(|link| link.ways.iter().flatten()) {
            if let Ok(Frame::Publication(publication)) = Frame::read(message) {
                self.overtaken.insert((at as u64, number_of(publication.args)));
            }
        }
    }

    /// Ends a link. Its messages are lost. `by` is the end that knows already.
    fn close(&mut self, id: LinkId, by: Option<End>) {
        let Some(link) = self.links.remove(&id) else { return };
        for end in link.ends {
            match end {
                End::Broker(at) if by != Some(end) => {
                    self.brokers[at].closed(id, self.now_ms);
                    self.collect(at);
                }
                End::Broker(_) => {}
                // It does not know whether its calls were answered.
                End::Component(at) => self.components[at].waiting.clear(),
            }
        }
    }

    /// Does what a broker wants to be done.
    fn collect(&mut self, at: usize) {
        self.collect_after(at, false);
    }

    fn collect_after(&mut self, at: usize, is_timeout: bool) {
        for output in self.brokers[at].take_output() {
            match output {
                Output::Send { link, message, .. } => {
                    if let Some(ends) = self.links.get(&link).map(|link| link.ends) {
                        let way = usize::from(ends[0] == End::Broker(at));
                        self.check_sent(ends[way], &message, is_timeout);
                        self.links.get_mut(&link).expect("it is open").ways[way].push_back(message);
                    }
                }
                Output::Close { link, code, .. } => {
                    assert_eq!(code, close_code::NORMAL);
                    self.close(link, Some(End::Broker(at)));
                }
                // The old link of a component that has returned does not answer.
                Output::Ping(_) | Output::Watch(_) | Output::Joined { .. } => {}
                Output::Principal { .. } | Output::Warning(_) if self.users.is_some() => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// Delivers the next message of any link.
    fn move_message(&mut self) {
        let ways = self.links.iter().flat_map(|(id, link)| [0, 1].map(|way| (*id, way, link.ways[way].is_empty())));
        let ways: Vec<_> = ways.filter(|(_, _, is_empty)| !is_empty).collect();
        if !ways.is_empty() {
            let (link, way, _) = self.random.pick(&ways);
            self.deliver(link, way);
        }
    }

    fn deliver(&mut self, id: LinkId, way: usize) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(message) = link.ways[way].pop_front() else { return };
        match link.ends[way] {
            End::Broker(at) => {
                self.brokers[at].receive(id, &message, self.now_ms);
                self.collect(at);
            }
            End::Component(at) => {
                let answers = self.components[at].receive(&message);
                self.links.get_mut(&id).expect("it is open").ways[1 - way].extend(answers.into_iter().map(Bytes::from));
            }
        }
    }

    /// Delivers everything until nothing is on its way. A message that goes in circles for ever fails this.
    fn settle(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "messages never end");
            let ids: Vec<_> = self.links.keys().copied().collect();
            let mut is_idle = true;
            for id in ids {
                for way in [0, 1] {
                    while self.links.get(&id).is_some_and(|link| !link.ways[way].is_empty()) {
                        self.deliver(id, way);
                        is_idle = false;
                    }
                }
            }
            if is_idle {
                return;
            }
        }
    }

    fn send(&mut self, component: usize, message: Vec<u8>) -> bool {
        let end = End::Component(component);
        let link = self.links.values_mut().find(|link| link.ends[0] == end);
        link.map(|link| link.ways[1].push_back(message.into())).is_some()
    }

    fn change_component(&mut self) {
        let at = self.random.below(self.components.len());
        let is_method = self.random.chance(50);
        let topic = if is_method { self.random.pick(&METHODS) } else { self.random.pick(&TOPICS) };
        let component = &mut self.components[at];
        let topics = if is_method { &mut component.implements } else { &mut component.wants };
        let is_new = topics.insert(topic.to_owned());
        if !is_new {
            topics.remove(topic);
        }
        let command = match (is_method, is_new) {
            (true, true) => "expose",
            (true, false) => "unexpose",
            (false, true) => "subscribe",
            (false, false) => "unsubscribe",
        };
        let message = component.command(command, topic);
        self.send(at, message);
    }

    /// Calls a method from any component. Returns who has called what, with which id.
    fn call(&mut self) -> (usize, &'static str, u64) {
        let (at, method) = (self.random.below(self.components.len()), self.random.pick(&METHODS));
        (at, method, self.call_from(at, method))
    }

    fn call_from(&mut self, at: usize, method: &str) -> u64 {
        let id = self.components[at].new_id();
        let number = u64::from_le_bytes(id.0);
        if self.send(at, frame::call(id, method, &args(1))) {
            self.components[at].waiting.insert(number);
        }
        number
    }

    /// Publishes a new number from any component. Returns the component, the topic and the number.
    fn publish(&mut self) -> (usize, &'static str, u64) {
        let (at, topic) = (self.random.below(self.components.len()), self.random.pick(&PUBLISHED));
        let flags = self.random.pick(&[0, Flags::ACKED, Flags::ONCE]);
        self.published += 1;
        if flags == Flags::ACKED {
            self.repeatable.insert(self.published);
        }
        let id = (flags != 0).then(|| self.components[at].new_id());
        let args = args(self.published);
        self.send(at, frame::publication(&Publication { id, flags: Flags(flags), topic, args: &args }));
        (at, topic, self.published)
    }

    /// Every method that somebody else implements can be called from everywhere.
    fn check_calls(&mut self) {
        for at in 0..self.components.len() {
            for method in METHODS {
                let id = self.call_from(at, method);
                self.settle();
                let answer = self.components[at].answers.get(&id);
                let implementors: Vec<_> = self
                    .components
                    .iter()
                    .filter(|other| other.implements.contains(method))
                    .map(|other| other.number)
                    .collect();
                let others: Vec<_> = implementors.iter().copied().filter(|number| *number != at as u64).collect();
                match answer {
                    Some((Status::OK, Some(by))) => assert!(others.contains(by), "{method} was answered by {by}"),
                    Some((status, _)) => {
                        assert!(others.is_empty(), "{method} from {at}: {status:?}, but {others:?} have it")
                    }
                    None => panic!("{method} from {at} was not answered"),
                }
            }
        }
    }

    /// Every publication comes once to everybody who wants it, and to nobody else.
    fn check_publications(&mut self) {
        for _ in 0..20 {
            let (publisher, topic, number) = self.publish();
            self.settle();
            for component in &self.components {
                for wanted in TOPICS {
                    let is_match = wanted == topic || pattern::is_pattern(wanted) && pattern::matches(wanted, topic);
                    let expected = is_match && component.number != publisher as u64 && component.wants.contains(wanted);
                    let arrived = component.arrived.get(&(wanted.to_owned(), number)).copied().unwrap_or(0);
                    assert_eq!(
                        arrived,
                        u64::from(expected),
                        "{topic} from {publisher} to {} as {wanted}",
                        component.number
                    );
                }
            }
        }
        for component in &self.components {
            let is_wrong = |(_, number): &&(String, u64)| {
                !self.repeatable.contains(number) && !self.overtaken.contains(&(component.number, *number))
            };
            let twice = component.arrived.iter().find(|(key, times)| **times > 1 && is_wrong(key));
            assert_eq!(twice, None, "a publication came twice");
        }
    }
}
