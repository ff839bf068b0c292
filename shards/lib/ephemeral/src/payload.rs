//! The memory of payloads: append-only chunks that belong to one queue.
//!
//! A payload is copied in once, however many groups read it. Each chunk counts its live payloads and is freed with the
//! last one. The first chunk is only as large as the first push needs, since most inboxes hold one message in their
//! life. Later chunks double in size up to [`CHUNK_MAX_BYTES`]. A payload of at least that size gets a chunk of its
//! own. A single live payload keeps its whole chunk in memory, so when the chunks are much larger than their live
//! payloads ([`Chunks::is_sparse`]), the owner copies those into new chunks.
//!
//! The engine cannot pause, so it must not copy megabytes. Large pushes and deliveries share whole chunks with it instead
//! ([`SharedPayloads`]).

use std::sync::Arc;

use queen_coop as coop;
use queen_ids::CallTerms;

use crate::slab::NONE;

/// The size at which chunks stop doubling: large enough to make allocation rare, small enough to be freed soon.
const CHUNK_MAX_BYTES: usize = 64 * 1024;
/// Chunks are sparse when they are larger than four times their live bytes plus this.
const SLACK_BYTES: u64 = 128 * 1024;

/// The longest payload. The top bit of a span's length is a flag.
pub(crate) const PAYLOAD_MAX_BYTES: u64 = HAS_REPLY_TO as u64 - 1;
/// Flag in the length of a span: a [`Request`] follows the payload, with its terms first.
const HAS_REPLY_TO: u32 = 1 << 31;
/// The length field in front of the name of its inbox.
const NAME_LENGTH_BYTES: usize = size_of::<u16>();

/// What makes a message a call: the name of the inbox for its reply, and its terms.
pub type Request<'a> = (&'a str, CallTerms);

/// The location of a payload.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Span {
    pub(crate) chunk: u32,
    offset: u32,
    /// The payload's length and the flag [`HAS_REPLY_TO`].
    len: u32,
}

impl Span {
    #[cfg(test)]
    pub(crate) const EMPTY: Self = Self { chunk: 0, offset: 0, len: 0 };

    /// The payload's length.
    pub(crate) const fn payload_bytes(self) -> u64 {
        (self.len & !HAS_REPLY_TO) as u64
    }

    const fn end(self) -> usize {
        self.offset as usize + self.payload_bytes() as usize
    }

    #[inline]
    fn payload_in(self, chunk: &[u8]) -> &[u8] {
        &chunk[self.offset as usize..self.end()]
    }

    pub(crate) const fn is_call(self) -> bool {
        self.len & HAS_REPLY_TO != 0
    }

    /// The terms of its call, and the bytes of the inbox's name.
    #[inline(always)]
    fn call_in<'c>(self, chunk: impl FnOnce() -> &'c [u8]) -> Option<(CallTerms, &'c [u8])> {
        if !self.is_call() {
            return None;
        }
        let (terms, rest) = chunk()[self.end()..].split_first_chunk().expect("a call has terms");
        let (length, name) = rest.split_first_chunk().expect("a name has a length in front");
        Some((CallTerms::from_bytes(*terms), &name[..usize::from(u16::from_ne_bytes(*length))]))
    }

    #[inline(always)]
    fn request_in<'c>(self, chunk: impl FnOnce() -> &'c [u8]) -> Option<Request<'c>> {
        self.call_in(chunk).map(|(terms, name)| (std::str::from_utf8(name).expect("a name is text"), terms))
    }
}

/// Bytes that a call with this inbox takes in the queue's memory, beside its payload.
#[inline]
#[must_use]
pub fn reply_to_bytes(reply_to: Option<&str>) -> usize {
    reply_to.map_or(0, |name| CallTerms::BYTES + NAME_LENGTH_BYTES + name.len())
}

#[inline]
fn request_bytes(request: Option<Request<'_>>) -> usize {
    reply_to_bytes(request.map(|(inbox, _)| inbox))
}

/// Appends them behind a payload, and returns the flag for its span.
#[inline]
fn append_request(data: &mut Vec<u8>, request: Option<Request<'_>>) -> u32 {
    let Some((name, terms)) = request else { return 0 };
    data.extend_from_slice(&terms.to_bytes());
    data.extend_from_slice(&u16::try_from(name.len()).expect("a name is at most 512 bytes").to_ne_bytes());
    data.extend_from_slice(name.as_bytes());
    HAS_REPLY_TO
}

/// Chunks outside the engine, which a queue may have too.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedChunks(Vec<Arc<Vec<u8>>>);

impl SharedChunks {
    /// Appends a copy of a payload, and spends as it does.
    pub(crate) fn push(&mut self, payload: &[u8], request: Option<Request<'_>>) -> Span {
        let (chunks, bytes) = (&mut self.0, payload.len() + request_bytes(request));
        if chunks.last().is_none_or(|last| last.capacity() - last.len() < bytes) {
            let doubled = chunks.last().map_or(0, |last| 2 * last.capacity());
            chunks.push(Arc::new(Vec::with_capacity(doubled.min(CHUNK_MAX_BYTES).max(bytes))));
        }
        let chunk = chunks.len() - 1;
        let data = Arc::make_mut(&mut chunks[chunk]);
        let offset = data.len() as u32;
        coop::append(data, payload);
        Span { chunk: chunk as u32, offset, len: payload.len() as u32 | append_request(data, request) }
    }

    #[inline]
    pub(crate) fn get(&self, span: Span) -> &[u8] {
        span.payload_in(&self.0[span.chunk as usize])
    }

    #[inline]
    pub(crate) fn request(&self, span: Span) -> Option<Request<'_>> {
        span.request_in(|| &self.0[span.chunk as usize])
    }

    /// Replaces the terms of a call that was [pushed](Self::push).
    pub(crate) fn set_terms(&mut self, span: Span, terms: CallTerms) {
        Arc::make_mut(&mut self.0[span.chunk as usize])[span.end()..][..CallTerms::BYTES]
            .copy_from_slice(&terms.to_bytes());
    }
}

/// Collects the chunks of a queue's payloads, so that these stay whatever happens to the queue. Only its current chunk is
/// copied. Nothing may be inserted into the queue meanwhile.
#[derive(Default)]
pub(crate) struct Sharing {
    pub(crate) shared: SharedChunks,
    /// The queue's index of the last one.
    last: Option<u32>,
    current: Option<Arc<Vec<u8>>>,
}

impl Sharing {
    /// Returns where a payload lies in the shared chunks.
    #[inline]
    pub(crate) fn add(&mut self, from: &Chunks, span: Span) -> Span {
        if self.last.replace(span.chunk) != Some(span.chunk) {
            let chunk = &from.chunks[span.chunk as usize];
            let copy = || Arc::clone(self.current.get_or_insert_with(|| Arc::new(coop::copy(&chunk.data))));
            self.shared.0.push(chunk.sealed.clone().unwrap_or_else(copy));
        }
        Span { chunk: self.shared.0.len() as u32 - 1, ..span }
    }
}

/// Payloads outside the engine, in chunks that a queue may have too.
#[derive(Clone, Debug, Default)]
pub struct SharedPayloads {
    chunks: SharedChunks,
    spans: Vec<Span>,
}

impl SharedPayloads {
    /// Copies payloads for [`Engine::push_shared`](crate::Engine::push_shared), and spends as it does. `None` if one is too
    /// long for any queue.
    pub fn copy<'p>(mut payloads: impl ExactSizeIterator<Item = &'p [u8]> + Clone) -> Option<Self> {
        let mut shared = Self { chunks: SharedChunks::default(), spans: Vec::with_capacity(payloads.len()) };
        while payloads.len() > 0 {
            let (mut count, mut bytes) = (0, 0);
            for payload in payloads.clone() {
                if count > 0 && bytes + payload.len() > CHUNK_MAX_BYTES {
                    break;
                }
                (count, bytes) = (count + 1, bytes + payload.len());
            }
            let mut data = (bytes as u64 <= PAYLOAD_MAX_BYTES).then(|| Vec::with_capacity(bytes))?;
            let chunk = shared.chunks.0.len() as u32;
            for payload in payloads.by_ref().take(count) {
                shared.spans.push(Span { chunk, offset: data.len() as u32, len: payload.len() as u32 });
                coop::append(&mut data, payload);
            }
            shared.chunks.0.push(Arc::new(data));
        }
        Some(shared)
    }

    /// One payload without a copy, as a call or not. `None` if it is too long for any queue.
    pub fn of_one(mut data: Vec<u8>, request: Option<Request<'_>>) -> Option<Self> {
        let len = (data.len() as u64 <= PAYLOAD_MAX_BYTES).then_some(data.len() as u32)?;
        data.reserve_exact(request_bytes(request));
        let span = Span { chunk: 0, offset: 0, len: len | append_request(&mut data, request) };
        Some(Self { chunks: SharedChunks(vec![Arc::new(data)]), spans: vec![span] })
    }

    /// The payloads in order.
    pub fn payloads(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.spans.iter().map(|span| self.chunks.get(*span))
    }

    /// For each payload, whether it is a call.
    pub fn requests(&self) -> impl Iterator<Item = Option<Request<'_>>> {
        self.spans.iter().map(|span| self.chunks.request(*span))
    }
}

#[derive(Default)]
struct Chunk {
    data: Vec<u8>,
    /// Takes the place of `data` once nothing is appended any more.
    sealed: Option<Arc<Vec<u8>>>,
    live: u32,
}

impl Chunk {
    #[inline]
    fn bytes(&self) -> &Vec<u8> {
        self.sealed.as_deref().unwrap_or(&self.data)
    }

    fn seal(&mut self) {
        self.sealed = Some(Arc::new(std::mem::take(&mut self.data)));
    }
}

pub(crate) struct Chunks {
    chunks: Vec<Chunk>,
    free: Vec<u32>,
    current: u32,
    next_bytes: usize,
    allocated_bytes: u64,
    live_bytes: u64,
}

impl Chunks {
    pub(crate) const fn new() -> Self {
        Self { chunks: Vec::new(), free: Vec::new(), current: NONE, next_bytes: 0, allocated_bytes: 0, live_bytes: 0 }
    }

    /// Makes the next chunk large enough for payloads of `bytes` that are about to be inserted, up to
    /// [`CHUNK_MAX_BYTES`], and pays for their copies.
    pub(crate) fn size_next_chunk(&mut self, bytes: u64) {
        coop::spend_bytes(bytes as usize);
        let room = self.chunks.get(self.current as usize).map_or(0, |chunk| chunk.data.capacity() - chunk.data.len());
        if bytes > room as u64 {
            self.next_bytes = self.next_bytes.max((bytes.min(CHUNK_MAX_BYTES as u64)) as usize);
        }
    }

    /// Copies a payload in, and what makes it a call.
    pub(crate) fn insert(&mut self, payload: &[u8], request: Option<Request<'_>>) -> Span {
        let bytes = payload.len() + request_bytes(request);
        let index = match self.chunks.get(self.current as usize) {
            Some(chunk) if chunk.data.capacity() - chunk.data.len() >= bytes => self.current,
            _ => self.make_room(bytes),
        };
        let chunk = &mut self.chunks[index as usize];
        let offset = chunk.data.len() as u32;
        chunk.data.extend_from_slice(payload);
        let len = payload.len() as u32 | append_request(&mut chunk.data, request);
        chunk.live += 1;
        if index != self.current {
            chunk.seal();
        }
        self.live_bytes += bytes as u64;
        Span { chunk: index, offset, len }
    }

    /// Takes in the last `count` of shared payloads without a copy, and returns their spans.
    pub(crate) fn adopt(&mut self, shared: &SharedPayloads, count: usize) -> Vec<Span> {
        let mut spans = shared.spans[shared.spans.len() - count..].to_vec();
        self.adopt_spans(&shared.chunks, spans.iter_mut());
        spans
    }

    /// The same for any payloads of shared chunks, whose spans it changes.
    pub(crate) fn adopt_spans<'s>(&mut self, shared: &SharedChunks, spans: impl Iterator<Item = &'s mut Span>) {
        let (mut theirs, mut ours) = (NONE, NONE);
        spans.for_each(|span| {
            if span.chunk != theirs {
                let sealed = Some(Arc::clone(&shared.0[span.chunk as usize]));
                (theirs, ours) = (span.chunk, self.add(Chunk { sealed, ..Chunk::default() }));
            }
            span.chunk = ours;
            self.chunks[ours as usize].live += 1;
            self.live_bytes += self.held_bytes(*span);
        });
    }

    /// Payloads that stay whatever happens to the queue.
    pub(crate) fn share(&self, spans: impl Iterator<Item = Span>) -> SharedPayloads {
        let mut sharing = Sharing::default();
        let spans = spans.map(|span| sharing.add(self, span)).collect();
        SharedPayloads { chunks: sharing.shared, spans }
    }

    #[inline]
    pub(crate) fn get(&self, span: Span) -> &[u8] {
        span.payload_in(self.chunks[span.chunk as usize].bytes())
    }

    #[inline]
    pub(crate) fn request(&self, span: Span) -> Option<Request<'_>> {
        span.request_in(|| self.chunks[span.chunk as usize].bytes())
    }

    /// The same without the name, which is quicker.
    #[inline]
    pub(crate) fn terms(&self, span: Span) -> Option<CallTerms> {
        span.call_in(|| self.chunks[span.chunk as usize].bytes()).map(|(terms, _)| terms)
    }

    /// The length of that name.
    #[inline]
    pub(crate) fn inbox_bytes(&self, span: Span) -> Option<usize> {
        span.call_in(|| self.chunks[span.chunk as usize].bytes()).map(|(_, name)| name.len())
    }

    /// Bytes that the span takes in the queue's memory: the payload and what makes it a call.
    #[inline]
    pub(crate) fn held_bytes(&self, span: Span) -> u64 {
        span.payload_bytes() + self.inbox_bytes(span).map_or(0, |bytes| reply_to_bytes(Some("")) + bytes) as u64
    }

    /// Frees the span and returns how many bytes it took.
    #[inline]
    pub(crate) fn free(&mut self, span: Span) -> u64 {
        let held_bytes = self.held_bytes(span);
        self.free_in(span.chunk, 1, held_bytes);
        held_bytes
    }

    /// Frees so many spans of one chunk, which have held these bytes.
    #[inline]
    pub(crate) fn free_in(&mut self, index: u32, spans: u32, held_bytes: u64) {
        self.live_bytes -= held_bytes;
        let chunk = &mut self.chunks[index as usize];
        chunk.live -= spans;
        if chunk.live == 0 {
            if index == self.current {
                chunk.data.clear();
            } else {
                self.remove(index);
            }
        }
    }

    /// Whether the live bytes are so few that copying them into new chunks is worth it.
    pub(crate) const fn is_sparse(&self) -> bool {
        self.allocated_bytes > 4 * self.live_bytes + SLACK_BYTES
    }

    /// Ends the current chunk, so that all present ones can be emptied by [`relocate`](Self::relocate).
    pub(crate) fn start_anew(&mut self) {
        self.replace_current(NONE);
        self.next_bytes = self.live_bytes.min(CHUNK_MAX_BYTES as u64) as usize;
    }

    /// Moves a payload from a chunk that has ended, unless it fills half of that.
    pub(crate) fn relocate(&mut self, span: Span) -> Span {
        let old = self.chunks[span.chunk as usize].sealed.as_ref();
        let Some(old) = old.filter(|old| 2 * span.payload_bytes() < old.capacity() as u64).cloned() else {
            return span;
        };
        coop::spend_bytes(self.free(span) as usize);
        self.insert(span.payload_in(&old), span.request_in(|| &old))
    }

    /// Bytes allocated for chunks, used or not.
    #[cfg(any(test, feature = "invariants"))]
    pub(crate) const fn allocated_bytes(&self) -> u64 {
        self.allocated_bytes
    }

    /// Frees a chunk with each step.
    pub(crate) fn into_steps(self) -> impl Iterator<Item = ()> {
        self.chunks.into_iter().map(drop)
    }

    /// Bytes of the live spans.
    pub(crate) const fn live_bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Allocates a chunk with room for `len` bytes and returns its index.
    fn make_room(&mut self, len: usize) -> u32 {
        let own = len >= CHUNK_MAX_BYTES;
        let bytes = if own { len } else { self.next_bytes.max(len) };
        let index = self.add(Chunk { data: Vec::with_capacity(bytes), ..Chunk::default() });
        if !own {
            self.next_bytes = (bytes * 2).clamp(64, CHUNK_MAX_BYTES);
            self.replace_current(index);
        }
        index
    }

    fn replace_current(&mut self, index: u32) {
        let last = std::mem::replace(&mut self.current, index);
        match self.chunks.get_mut(last as usize) {
            Some(chunk) if chunk.live > 0 => chunk.seal(),
            Some(_) => self.remove(last),
            None => {}
        }
    }

    fn add(&mut self, chunk: Chunk) -> u32 {
        self.allocated_bytes += chunk.bytes().capacity() as u64;
        match self.free.pop() {
            Some(index) => {
                self.chunks[index as usize] = chunk;
                index
            }
            None => {
                if self.chunks.capacity() == 0 {
                    self.chunks.reserve_exact(1);
                }
                self.chunks.push(chunk);
                (self.chunks.len() - 1) as u32
            }
        }
    }

    fn remove(&mut self, index: u32) {
        self.allocated_bytes -= std::mem::take(&mut self.chunks[index as usize]).bytes().capacity() as u64;
        self.free.push(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_payload_allocates_no_more_than_its_length() {
        let mut chunks = Chunks::new();
        let span = chunks.insert(b"hello", None);
        assert_eq!(chunks.get(span), b"hello");
        assert_eq!((chunks.live_bytes(), chunks.allocated_bytes()), (5, 5));
    }

    #[test]
    fn the_name_of_an_inbox_is_stored_and_freed_with_its_payload() {
        let mut chunks = Chunks::new();
        let terms = CallTerms { id: 1 << 60, wait_ms: 300_000, has_deadline: true, fails_fast: false };
        let named = chunks.insert(b"ask", Some(("_inbox.a", terms)));
        let plain = chunks.insert(b"tell", None);
        let bare = chunks.insert(b"", Some(("_inbox.b", terms)));
        assert_eq!((chunks.get(named), chunks.request(named)), (&b"ask"[..], Some(("_inbox.a", terms))));
        assert_eq!((chunks.get(plain), chunks.request(plain)), (&b"tell"[..], None));
        assert_eq!((chunks.get(bare), chunks.request(bare)), (&b""[..], Some(("_inbox.b", terms))));
        assert_eq!((named.payload_bytes(), bare.payload_bytes()), (3, 0));
        assert_eq!([named, plain, bare].map(|span| chunks.free(span)), [26, 4, 23]);
        assert_eq!(chunks.live_bytes(), 0);
    }

    #[test]
    fn a_chunk_is_freed_with_its_last_payload() {
        let mut chunks = Chunks::new();
        let spans: Vec<Span> = (0..10_000).map(|_| chunks.insert(&[7; 100], None)).collect();
        for span in spans {
            chunks.free(span);
        }
        assert_eq!(chunks.live_bytes(), 0);
        assert!(chunks.allocated_bytes() <= CHUNK_MAX_BYTES as u64);
        assert!(!chunks.is_sparse());
    }

    #[test]
    fn a_payload_larger_than_a_chunk_gets_its_own() {
        let mut chunks = Chunks::new();
        let small = chunks.insert(b"a", None);
        let large = chunks.insert(&vec![1; 300_000], None);
        let other = chunks.insert(b"b", None);
        assert_ne!(large.chunk, other.chunk);
        chunks.free(large);
        assert_eq!((chunks.get(small), chunks.get(other)), (&b"a"[..], &b"b"[..]));
        assert!(chunks.allocated_bytes() < 300_000);
    }
}
