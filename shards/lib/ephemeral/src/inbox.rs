//! The names of one-time inboxes. The reply to a request is pushed to such an inbox.
//!
//! Every name that begins with [`PREFIX`] is an inbox, never a queue. A name that the broker generated contains the
//! location of its inbox: `_inbox.<16 hex digits of the owner's boot epoch>.<shard>.<index>.<serial>`. Any other name
//! was chosen by the requester, and the hash of the name determines where its inbox is, as for a queue. Parsing accepts
//! only names that formatting produces.

use std::fmt;

use crate::id::{append_decimal, append_hex, parse_decimal, parse_hex};

/// The prefix of every inbox's name. No queue has it.
pub const PREFIX: &str = "_inbox.";

/// The longest generated name: the prefix, the epoch, and three numbers with a dot before each.
const GENERATED_BYTES_MAX: usize = PREFIX.len() + 16 + (1 + 5) + (1 + 10) + (1 + 20);

/// Whether a name is that of an inbox.
pub fn is_inbox(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// The id of an inbox within its engine. Never reused within an epoch.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Debug)]
pub struct InboxId {
    /// The inbox's slot. Slots are reused.
    pub index: u32,
    /// The inbox's number, in the order in which the engine opened them. Never reused.
    pub serial: u64,
}

/// An inbox name that the broker generated.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Debug)]
pub struct GeneratedName {
    /// The boot epoch of the node that owns the inbox.
    pub epoch: u64,
    /// The node's data shard that owns the inbox.
    pub shard: u16,
    /// The inbox within that shard.
    pub inbox: InboxId,
}

impl GeneratedName {
    /// Parses a generated name. `None` for any other text.
    pub fn parse(name: &str) -> Option<Self> {
        let (epoch, rest) = name.strip_prefix(PREFIX)?.split_at_checked(16)?;
        let mut numbers = rest.as_bytes().strip_prefix(b".")?.split(|&byte| byte == b'.').map(parse_decimal);
        let (shard, index, serial) = (numbers.next()??, numbers.next()??, numbers.next()??);
        if numbers.next().is_some() {
            return None;
        }
        let inbox = InboxId { index: u32::try_from(index).ok()?, serial };
        Some(Self { epoch: parse_hex(epoch)?, shard: u16::try_from(shard).ok()?, inbox })
    }

    /// The name, as `to_string` gives it at several times the cost.
    pub fn text(&self) -> String {
        let mut name = Vec::with_capacity(GENERATED_BYTES_MAX);
        self.append_to(&mut name);
        String::from_utf8(name).expect("it is ASCII")
    }

    /// Appends the name. Allocates only if the buffer has to grow.
    pub fn append_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(PREFIX.as_bytes());
        append_hex(self.epoch, out);
        for number in [u64::from(self.shard), u64::from(self.inbox.index), self.inbox.serial] {
            out.push(b'.');
            append_decimal(number, out);
        }
    }
}

impl fmt::Display for GeneratedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let InboxId { index, serial } = self.inbox;
        write!(f, "{PREFIX}{:016x}.{}.{index}.{serial}", self.epoch, self.shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_name_round_trips() {
        for (epoch, shard, index, serial) in
            [(0, 0, 0, 0), (u64::MAX, u16::MAX, u32::MAX, u64::MAX), (0x1a22_af92_e9b6_9b56, 3, 70, 1_000_000)]
        {
            let generated = GeneratedName { epoch, shard, inbox: InboxId { index, serial } };
            let name = generated.text();
            assert!(name.len() <= GENERATED_BYTES_MAX);
            assert_eq!(name, generated.to_string());
            assert!(is_inbox(&name));
            assert_eq!(GeneratedName::parse(&name), Some(generated));
        }
    }

    #[test]
    fn any_other_name_was_chosen_by_the_requester() {
        for name in [
            "_inbox.",
            "_inbox.my-own",
            "_inbox.1.0.0.0",
            "_inbox.000000000000000A.0.0.0",
            "_inbox.000000000000000a.0.0",
            "_inbox.000000000000000a.0.0.0.0",
            "_inbox.000000000000000a.0.0.0.",
            "_inbox.000000000000000a.00.0.0",
            "_inbox.000000000000000a.65536.0.0",
            "_inbox.000000000000000a.0.4294967296.0",
            "_inbox.000000000000000a.0.0.18446744073709551616",
            "_inbox.000000000000000a.0.0.+1",
            "inbox.000000000000000a.0.0.0",
        ] {
            assert_eq!(GeneratedName::parse(name), None, "{name}");
        }
    }
}
