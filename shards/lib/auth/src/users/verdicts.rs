//! A shard's recent verdicts. A client asks the same question with every push, and the table's answer is spread over a dozen
//! cache lines.

use std::{hash::BuildHasher, net::IpAddr, rc::Rc};

use hashbrown::DefaultHashBuilder;
use queen_ids::TenantId;

use super::{Operation, Principal};
use crate::{Access, Identity};

/// Questions that share a slot take turns in it.
const SLOTS: usize = 1024;

/// Verdicts on longer names are not kept.
const NAME_BYTES_MAX: usize = 256;

/// What is asked about a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Question {
    OnTopic(Access, Operation),
    OnGroup(Access, Operation),
    MayCreate(Access),
}

struct Verdict {
    /// Keeps its address from going to another identity.
    identity: Rc<Identity>,
    asked: (u64, TenantId, Option<IpAddr>, Question),
    name: String,
    is_allowed: bool,
}

pub(super) struct Verdicts {
    slots: Box<[Option<Verdict>]>,
    hasher: DefaultHashBuilder,
}

impl Default for Verdicts {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| None).collect(), hasher: DefaultHashBuilder::default() }
    }
}

impl Verdicts {
    /// The verdict of the present table, which `decide` gives unless it is known.
    pub(super) fn get(
        &mut self,
        by: &Principal,
        question: Question,
        name: &str,
        decide: impl FnOnce() -> bool,
    ) -> bool {
        if name.len() > NAME_BYTES_MAX {
            return decide();
        }
        let asked = (by.users.generation(), by.tenant, by.host, question);
        let slot = &mut self.slots[self.hasher.hash_one((Rc::as_ptr(&by.identity), question, name)) as usize % SLOTS];
        match slot {
            Some(known) if Rc::ptr_eq(&known.identity, &by.identity) && known.asked == asked && known.name == name => {
                known.is_allowed
            }
            _ => {
                let mut kept = slot.take().map(|before| before.name).unwrap_or_default();
                name.clone_into(&mut kept);
                slot.insert(Verdict { identity: Rc::clone(&by.identity), asked, name: kept, is_allowed: decide() })
                    .is_allowed
            }
        }
    }
}
