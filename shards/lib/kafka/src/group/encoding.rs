//! The primitives of snapshots. Numbers are big endian. Strings, bytes and lists begin with their length as a `u32`, and
//! something optional is a list of at most one.
//!
//! ```text
//! profile = client_id client_host session_ms:u32 rebalance_ms:u32 [name metadata]
//! ```

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};
use queen_coop as coop;

use super::profile::{Profile, Protocol};
use crate::count_partition;

pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    coop::append(out, bytes);
}

pub fn put_optional_text(out: &mut Vec<u8>, text: Option<&str>) {
    put_list(out, text.into_iter(), |out, text| put_bytes(out, text.as_bytes()));
}

pub fn put_list<T>(out: &mut Vec<u8>, items: impl ExactSizeIterator<Item = T>, put: impl Fn(&mut Vec<u8>, T)) {
    out.put_u32(items.len() as u32);
    for item in items {
        count_partition();
        put(out, item);
    }
}

pub fn put_profile(out: &mut Vec<u8>, profile: &Profile) {
    put_bytes(out, profile.client_id.as_bytes());
    put_bytes(out, profile.client_host.as_bytes());
    out.put_u32(profile.session_timeout_ms as u32);
    out.put_u32(profile.rebalance_timeout_ms as u32);
    put_list(out, profile.protocols.iter(), |out, Protocol { name, metadata }| {
        put_bytes(out, name.as_bytes());
        put_bytes(out, metadata);
    });
}

/// What is left to read of a snapshot. Its methods return `None` if that is not what they expect.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn profile(&mut self) -> Option<Profile> {
        Some(Profile {
            client_id: self.text()?.to_owned(),
            client_host: self.text()?.to_owned(),
            session_timeout_ms: self.timeout_ms()?,
            rebalance_timeout_ms: self.timeout_ms()?,
            protocols: self.protocols()?,
        })
    }

    fn protocols(&mut self) -> Option<Vec<Protocol>> {
        let mut names = BTreeSet::new();
        self.list(|input| {
            let name = input.text().filter(|name| names.insert(*name))?.to_owned();
            Some(Protocol { name, metadata: input.bytes()?.to_vec() })
        })
    }

    fn timeout_ms(&mut self) -> Option<u64> {
        self.number().filter(|ms| *ms > 0).map(u64::from)
    }

    /// Reads a list. `item` has to consume something, so that a wrong length ends with the input.
    pub fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).inspect(|_| count_partition()).map(|_| item(self)).collect()
    }

    pub fn optional_text(&mut self) -> Option<Option<&'a str>> {
        match self.number()? {
            0 => Some(None),
            1 => self.text().map(Some),
            _ => None,
        }
    }

    pub fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.take(len as usize)
    }

    pub fn number(&mut self) -> Option<u32> {
        self.0.try_get_u32().ok()
    }

    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }
}
