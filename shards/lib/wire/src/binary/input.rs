//! Reads the numbers, texts and groups of a binary body, and names what is cut off.

use queen_coop as coop;

use super::Malformed;
use crate::{body::BodyError, name};

/// The least size of a group, in bytes.
const GROUP_BYTES_MIN: usize = 8;

/// The bytes that are left to read.
pub(super) struct Input<'a>(&'a [u8]);

/// What comes before the messages of a group.
#[derive(Clone, Copy)]
pub(super) struct Group<'a> {
    pub(super) queue: &'a str,
    pub(super) partition: &'a str,
    /// The number of its messages.
    pub(super) count: usize,
}

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Checks that nothing follows `last`.
    pub(super) fn end(&self, last: &str) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed(format!("{} bytes follow {last}", self.0.len()))) }
    }

    pub(super) fn take(&mut self, length: usize, what: &str) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..length).ok_or_else(|| Malformed(format!("unexpected end in {what}")))
    }

    pub(super) fn array<const N: usize>(&mut self, what: &str) -> Result<[u8; N], Malformed> {
        Ok(self.take(N, what)?.try_into().expect("it has this length"))
    }

    /// Reads a number of 32 bits.
    pub(super) fn number(&mut self, what: &str) -> Result<usize, Malformed> {
        Ok(u32::from_le_bytes(self.array(what)?) as usize)
    }

    /// Reads bytes behind their length.
    pub(super) fn bytes(&mut self, what: &str) -> Result<&'a [u8], Malformed> {
        let length = self.number(what)?;
        self.take(length, what)
    }

    /// Reads a name behind its length. It must pass `check`, as in a JSON body.
    pub(super) fn text(
        &mut self,
        field: &'static str,
        check: fn(&'static str, &str) -> Result<(), BodyError>,
    ) -> Result<&'a str, Malformed> {
        let length = u16::from_le_bytes(self.array(field)?).into();
        coop::spend_bytes(length);
        let text =
            str::from_utf8(self.take(length, field)?).map_err(|_| Malformed(format!("`{field}` is not UTF-8")))?;
        check(field, text).map_err(Malformed::new)?;
        Ok(text)
    }

    /// Walks over the groups, which must be all that is left. `messages` must read the rest of each.
    pub(super) fn groups(
        &mut self,
        messages_max: usize,
        mut messages: impl FnMut(&mut Self, Group<'a>) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        let groups = self.number("the number of groups")?;
        if groups > self.0.len() / GROUP_BYTES_MIN {
            return Err(Malformed(format!("{groups} groups do not fit into {} bytes", self.0.len())));
        }
        if groups > messages_max {
            return Err(Malformed(format!("there are more than {messages_max} groups")));
        }
        let mut room = messages_max;
        let mut read_group = |input: &mut Self| {
            coop::spend_bytes(super::MESSAGE_WORK_BYTES);
            let queue = input.text("queue", name::check_queue)?;
            let partition = input.text("partition", name::check_partition)?;
            let count = input.number("the number of messages")?;
            let excess = || Malformed(format!("all groups together have more than {messages_max} messages"));
            room = room.checked_sub(count).ok_or_else(excess)?;
            messages(input, Group { queue, partition, count })
        };
        (0..groups).try_for_each(|index| read_group(self).map_err(|fault| fault.within("group", index)))?;
        self.end("the last group")
    }
}
