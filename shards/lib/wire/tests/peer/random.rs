//! Random tests: two ends do anything in any order, over a connection that splits their bytes and may end at any point.
//! Every request and every claim must end exactly once, at both ends.

use std::collections::BTreeMap;

use queen_testing::{Random, seeds};
use queen_wire::peer::{Accepted, AcceptedEvent, Answer, Dialing, DialingEvent, Limits, Read};

use crate::{
    samples::{pop, push},
    support::{accepted, dialing},
};

/// All of these bytes, or fewer.
fn some_of(random: &mut Random, bytes: usize) -> usize {
    if random.below(2) == 0 { bytes } else { random.below(bytes + 1) }
}

/// How a request ended at the dialer.
#[derive(Debug, PartialEq)]
enum Fate {
    Open,
    Answered,
    Cancelled,
    Failed,
}

/// How a claim ended.
#[derive(Debug, PartialEq)]
enum ClaimFate {
    Open,
    Settled,
    Back,
}

struct World {
    dialing: Dialing<u32>,
    accepted: Accepted<u32>,
    forward: Vec<u8>,
    back: Vec<u8>,
    /// By token: how the request ended.
    requests: Vec<Fate>,
    /// Numbers that the dialer may cancel, with their tokens.
    open: BTreeMap<u32, u32>,
    /// Numbers whose messages the dialer holds.
    holds: Vec<u32>,
    /// Numbers that the listener has to answer.
    due: Vec<u32>,
    claims: Vec<ClaimFate>,
    /// By number: what the dialer reported about the claim of the request.
    reported: BTreeMap<u32, ClaimFate>,
    /// By number: the claim of the request.
    claim_of: BTreeMap<u32, u32>,
}

impl World {
    fn new() -> Self {
        let limits = Limits { outstanding_max: 20, waiting_bytes_max: 3_000, message_bytes_max: 700_000, credit: 5 };
        Self {
            dialing: dialing(limits),
            accepted: accepted(limits),
            forward: Vec::new(),
            back: Vec::new(),
            requests: Vec::new(),
            open: BTreeMap::new(),
            holds: Vec::new(),
            due: Vec::new(),
            claims: Vec::new(),
            reported: BTreeMap::new(),
            claim_of: BTreeMap::new(),
        }
    }

    fn request(&mut self, random: &mut Random) {
        let token = self.requests.len() as u32;
        let request = match random.below(8) {
            0..3 => pop(1_000),
            3 => pop(0),
            4 => push(&vec![b'x'; random.below(600_000)]),
            _ => push(b"1"),
        };
        match self.dialing.request(&request, token) {
            Ok(id) => {
                self.requests.push(Fate::Open);
                assert_eq!(self.open.insert(id, token), None, "a number in use");
            }
            Err(unsent) => assert_eq!(unsent.token, token),
        }
    }

    fn cancel(&mut self, random: &mut Random) {
        let Some((&id, &token)) = self.open.iter().nth(random.below(self.open.len().max(1))) else { return };
        assert_eq!(self.dialing.cancel(id), Some(token));
        self.open.remove(&id);
        assert_eq!(std::mem::replace(&mut self.requests[token as usize], Fate::Cancelled), Fate::Open);
    }

    fn resolve(&mut self, random: &mut Random) {
        if self.holds.is_empty() {
            return;
        }
        let id = self.holds.swap_remove(random.below(self.holds.len()));
        let fate = if random.below(2) == 0 {
            self.dialing.settled(id);
            ClaimFate::Settled
        } else {
            self.dialing.requeue(id);
            ClaimFate::Back
        };
        self.reported.insert(id, fate);
    }

    fn answer(&mut self, random: &mut Random) {
        if self.due.is_empty() {
            return;
        }
        let id = self.due.swap_remove(random.below(self.due.len()));
        let bytes = if random.below(5) == 0 { random.below(600_000) } else { random.below(100) };
        let body = vec![b'x'; bytes];
        if random.below(2) == 0 {
            let claim = self.claims.len() as u32;
            self.claims.push(ClaimFate::Open);
            match self.accepted.deliver(id, body, claim) {
                Ok(()) => drop(self.claim_of.insert(id, claim)),
                Err((_, claim)) => self.claims[claim as usize] = ClaimFate::Back,
            }
        } else {
            // Whether the answer itself is sent does not matter here: the request ends in any case.
            let _ = self.accepted.answer(id, Answer::Replied(body));
        }
    }

    /// Delivers some bytes to the listener.
    fn forward(&mut self, random: &mut Random) {
        let mut sent = Vec::new();
        self.dialing.output(&mut sent, random.below(40_000));
        self.forward.extend(sent);
        let bytes = some_of(random, self.forward.len());
        let mut start = 0;
        while let Read::Frame { consumed, event } =
            self.accepted.read(&self.forward[start..bytes]).expect("a connection")
        {
            start += consumed;
            match event {
                Some(AcceptedEvent::Request { id, .. }) => self.due.push(id),
                Some(AcceptedEvent::EndWait { .. }) => unreachable!("no durable pop is sent"),
                Some(AcceptedEvent::Cancel { id }) => assert!(self.due.contains(&id)),
                Some(AcceptedEvent::Settled(claim)) => self.ended(claim, ClaimFate::Settled),
                Some(AcceptedEvent::Requeue(claim)) => self.ended(claim, ClaimFate::Back),
                Some(AcceptedEvent::Proved(_)) | None => {}
            }
        }
        self.forward.drain(..start);
    }

    fn ended(&mut self, claim: u32, fate: ClaimFate) {
        let before = std::mem::replace(&mut self.claims[claim as usize], fate);
        assert_eq!(before, ClaimFate::Open, "a claim ends once");
    }

    /// Delivers some bytes to the dialer.
    fn back(&mut self, random: &mut Random) {
        let mut sent = Vec::new();
        self.accepted.output(&mut sent, random.below(40_000));
        self.back.extend(sent);
        let bytes = some_of(random, self.back.len());
        let mut start = 0;
        while let Read::Frame { consumed, event } = self.dialing.read(&self.back[start..bytes]).expect("a connection") {
            start += consumed;
            if let Some(DialingEvent::Answer { id, token, answer }) = event {
                assert_eq!(self.open.remove(&id), Some(token));
                assert_eq!(std::mem::replace(&mut self.requests[token as usize], Fate::Answered), Fate::Open);
                if matches!(answer, Answer::Popped { has_claim: true, .. }) {
                    self.holds.push(id);
                }
            }
        }
        self.back.drain(..start);
    }

    fn check(&self) {
        assert!(self.dialing.outstanding() <= 20 && self.accepted.outstanding() <= 20);
        assert!(self.dialing.waiting_bytes() <= 600_200 + 3_000 + 20 * 100);
        assert!(self.accepted.waiting_bytes() <= 600_200 + 3_000 + 20 * 2_200);
    }

    /// Ends the connection at whatever point it is.
    fn end(mut self) {
        for token in self.dialing.end() {
            assert_eq!(std::mem::replace(&mut self.requests[token as usize], Fate::Failed), Fate::Open);
        }
        assert!(!self.requests.contains(&Fate::Open), "every request has ended");
        let left = self.accepted.end();
        assert!(left.unanswered.iter().all(|id| self.due.contains(id)));
        for claim in left.claims {
            let before = std::mem::replace(&mut self.claims[claim as usize], ClaimFate::Back);
            assert_eq!(before, ClaimFate::Open, "a claim ends once");
        }
        assert!(!self.claims.contains(&ClaimFate::Open), "no claim is lost");
        // A claim is only settled if the dialer has reported that.
        for (id, claim) in self.claim_of {
            let is_settled = self.claims[claim as usize] == ClaimFate::Settled;
            assert!(!is_settled || self.reported.get(&id) == Some(&ClaimFate::Settled));
        }
    }
}

fn run(seed: u64) {
    let (mut random, mut world) = (Random::new(seed), World::new());
    for _ in 0..random.below(400) {
        match random.below(10) {
            0..2 => world.request(&mut random),
            2 => world.cancel(&mut random),
            3 => world.resolve(&mut random),
            4 => world.answer(&mut random),
            5..7 => world.back(&mut random),
            _ => world.forward(&mut random),
        }
        world.check();
    }
    world.end();
}

#[test]
fn everything_ends_once_wherever_a_connection_breaks() {
    seeds(60).for_each(run);
}

#[test]
fn a_link_that_stays_up_leaves_nothing_open() {
    for seed in seeds(6) {
        let (mut random, mut world) = (Random::new(seed), World::new());
        for step in 0..2_000 {
            match random.below(6) {
                0 if step < 400 => world.request(&mut random),
                1 if step < 400 => world.cancel(&mut random),
                0 | 1 => {}
                2 => world.resolve(&mut random),
                3 => world.answer(&mut random),
                4 => world.back(&mut random),
                _ => world.forward(&mut random),
            }
        }
        for _ in 0..1_000 {
            world.resolve(&mut random);
            world.answer(&mut random);
            world.back(&mut random);
            world.forward(&mut random);
        }
        assert_eq!((world.dialing.outstanding(), world.accepted.outstanding()), (0, 0), "seed {seed}");
        assert!(world.claims.iter().all(|fate| *fate != ClaimFate::Open), "seed {seed}");
        assert!(world.dialing.credit() >= 4, "seed {seed}: {} credits of 5", world.dialing.credit());
        world.end();
    }
}
