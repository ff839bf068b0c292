//! Strings that are not UTF-8. Apache Kafka takes them in every field, and reads each invalid sequence as U+FFFD.

use std::sync::OnceLock;

/// What a reader does with a string that is not UTF-8.
#[derive(Clone, Copy)]
pub enum InvalidText<'a> {
    Refuse,
    /// Reads it as empty, and only counts what its replacement would take.
    Skip,
    Replace(&'a Replacements),
}

/// Owns the replacements of a request's invalid strings, so that the request can borrow them like its other strings.
///
/// It is a linked list, which can grow while its entries are borrowed.
#[derive(Default)]
pub struct Replacements(OnceLock<Box<(Box<str>, Replacements)>>);

impl Replacements {
    /// Adds the replacement of a string. Also returns the end of the list, where the next one is quick to add.
    pub(super) fn add(&self, invalid: &[u8]) -> (&str, &Self) {
        let mut end = self;
        while let Some(entry) = end.0.get() {
            end = &entry.1;
        }
        let entry = end.0.get_or_init(|| Box::new((String::from_utf8_lossy(invalid).into(), Self::default())));
        (&entry.0, &entry.1)
    }
}

impl Drop for Replacements {
    /// A loop, because the list may be longer than the stack is deep.
    #[inline]
    fn drop(&mut self) {
        let mut next = self.0.take();
        while let Some(mut entry) = next {
            next = entry.1.0.take();
        }
    }
}
