//! Operators who put dead letters back, often several at once. Each message names its letter, so at the end no letter
//! may have two messages, and none that is gone may be without one.

use std::collections::BTreeSet;

use queen_model::{
    id::Uuid,
    record::{Record, Records},
    request::{Answer, PushPart, Request},
    row::DeadLetter,
    store::Work,
    transaction::{Rollback, TransactionOutcome, TransactionRequest},
};

use crate::{
    clients::{PendingRequest, TENANT, World},
    directed::Node,
};

const QUEUES: [&str; 2] = ["redriven", "redriven.elsewhere"];

fn redrive(queue: &str, letters: Vec<Uuid>) -> Request {
    let mut records = Records::default();
    for letter in &letters {
        records.push(&Record { payload: format!("{{\"letter\":\"{letter}\"}}").as_bytes(), ..Record::default() });
    }
    let pushes = vec![PushPart::new(queue.into(), "p".into(), records)];
    Request::Transaction(Box::new(TransactionRequest { tenant: TENANT, pushes, letters, ..Default::default() }))
}

impl World {
    /// Sends up to three requests for the oldest letters, which overlap.
    pub fn redrive(&mut self) {
        // The world's consumers seldom give a message up in time.
        while self.store.dead.len() < 3 {
            let id = Uuid(u128::from(self.below(u64::MAX)).to_be_bytes());
            self.store.dead.push(DeadLetter {
                id,
                partition: id,
                offset: 0,
                group: "gone".into(),
                transaction_id: String::new(),
                error: String::new(),
                retries: 0,
                record: Vec::new(),
                encrypted_in: None,
            });
        }
        for _ in 0..1 + self.below(3) {
            let (skipped, count) = (self.below(2) as usize, 1 + self.below(2) as usize);
            let letters: Vec<_> = self.store.dead.iter().skip(skipped).take(count).map(|letter| letter.id).collect();
            let (broker, queue) = (self.any_broker(), self.name(QUEUES));
            self.submit(broker, redrive(&queue, letters.clone()), PendingRequest::Redrive(letters));
        }
    }

    pub fn check_redrive(&mut self, letters: &[Uuid], answer: &Answer) {
        let is_gone = |letter: &Uuid| self.store.removed_letters.contains(letter);
        match answer {
            Answer::Transaction(TransactionOutcome::Committed(_)) => {
                for letter in letters {
                    assert!(is_gone(letter), "{letter} was put back and is still there");
                    assert!(self.redriven.insert(*letter), "two requests were told that they put {letter} back");
                }
            }
            Answer::Transaction(TransactionOutcome::RolledBack(Rollback::Letter { letter })) => {
                assert!(is_gone(&letters[*letter]), "a letter that exists was reported as missing");
            }
            Answer::Failed(_) => {}
            answer => panic!("a redrive was answered with {answer:?}"),
        }
    }

    pub fn check_letters(&self) {
        let mut put_back = BTreeSet::new();
        for row in QUEUES.iter().filter_map(|queue| self.store.partition(TENANT, queue, "p")) {
            for offset in 0..row.next {
                let (_, payload, _) = self.stored_at(row.id, offset);
                let letter = payload.split('"').nth(3).and_then(Uuid::parse).expect("the id of a letter");
                assert!(put_back.insert(letter), "{letter} was put back twice");
            }
        }
        assert_eq!(put_back, self.store.removed_letters);
    }
}

#[test]
fn sixteen_requests_for_one_letter_take_one_commit() {
    let mut node = Node::new(1);
    let letter = node.dead_letter();
    node.holds = Some((0, |work| matches!(work, Work::Bundles(_))));
    let requests: Vec<_> = (0..16).map(|_| node.start(0, redrive("q", vec![letter]))).collect();
    node.release();
    let is_committed = |answer| match answer {
        Some(Answer::Transaction(outcome)) => matches!(outcome, TransactionOutcome::Committed(_)),
        other => panic!("{other:?}"),
    };
    assert_eq!(requests.into_iter().filter(|&token| is_committed(node.answer(token))).count(), 1);
    assert_eq!(node.brokers[0].counters().conflicts, 0, "the others did not reach the store");
}
