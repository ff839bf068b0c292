//! Sends a large parameter past the client library, which would copy it twice, each time in one piece.
//!
//! The library encodes a random token in its place. The stream finds that at the end of a `Bind` message, corrects the two
//! lengths, and writes the value in steps. So the server gets the same bytes, in the same order.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    error::Error,
    io,
    pin::Pin,
    sync::LazyLock,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes, BytesMut};
use queen_coop as coop;
use queen_runtime::random;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::types::{IsNull, ToSql, Type, accepts, to_sql_checked};

/// How each token begins. It never leaves the process, so no message of a client can pass for one.
static SECRET: LazyLock<[u8; 16]> = LazyLock::new(random::bytes);

/// What follows the last parameter: all results are binary.
const BIND_END: &[u8] = &[0, 1, 0, 1];

/// The rest of a token.
type Key = [u8; 16];

thread_local! {
    static VALUES: RefCell<BTreeMap<Key, Vec<Bytes>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Several pieces as one value. **It has to be the last parameter of its statement,** and to stay on its thread.
#[derive(Debug)]
pub(crate) struct Spliced(Key);

impl Spliced {
    pub(crate) fn new(pieces: Vec<Bytes>) -> Self {
        let key = random::bytes();
        VALUES.with_borrow_mut(|values| values.insert(key, pieces));
        Self(key)
    }
}

impl Drop for Spliced {
    fn drop(&mut self) {
        let _unless_the_thread_ends = VALUES.try_with(|values| values.borrow_mut().remove(&self.0));
    }
}

impl ToSql for Spliced {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice([*SECRET, self.0].as_flattened());
        Ok(IsNull::No)
    }

    accepts!(BYTEA);
    to_sql_checked!();
}

/// The stream that the library writes to, above TLS.
pub(crate) struct Splicer<S> {
    pub(super) stream: S,
    /// How many of the library's next bytes are known to have no token. They end with a message.
    plain_bytes: usize,
    /// The rest of a message that had one.
    unsent: VecDeque<Bytes>,
}

impl<S: AsyncWrite + Unpin> Splicer<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, plain_bytes: 0, unsent: VecDeque::new() }
    }

    fn poll_unsent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            self.join_small_pieces();
            let Some(piece) = self.unsent.front_mut() else { return Poll::Ready(Ok(())) };
            match ready!(Pin::new(&mut self.stream).poll_write(cx, piece))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => piece.advance(written),
            }
            self.unsent.pop_front_if(|piece| piece.is_empty());
        }
    }

    /// Saves a system call for each of them.
    fn join_small_pieces(&mut self) {
        let mut bytes = 0;
        let fitting = self.unsent.iter().take_while(|piece| {
            bytes += piece.len();
            bytes <= 2 * coop::STEP_BYTES
        });
        if let count @ 2.. = fitting.count() {
            let joined = Vec::from_iter(self.unsent.drain(..count)).concat();
            self.unsent.push_front(joined.into());
        }
    }
}

/// The library offers whole messages. Those before the login have no tag, so they begin with the 0 of their length.
fn first_message(bytes: &[u8]) -> Option<&[u8]> {
    let tag_bytes = usize::from(*bytes.first()? != 0);
    bytes.get(..tag_bytes + u32::from_be_bytes(*bytes[tag_bytes..].first_chunk()?) as usize)
}

/// If a message ends with a token: what lies between its own length and the token's, and the key.
fn split_at_token(message: &[u8]) -> Option<(&[u8], &Key)> {
    let (before, key) = message.strip_prefix(b"B")?.strip_suffix(BIND_END)?.split_last_chunk()?;
    let (before, _) = before.strip_suffix(&*SECRET)?.split_last_chunk::<4>()?;
    Some((before.get(4..)?, key))
}

/// The pieces of that message with its value. None is empty.
fn with_value(before: &[u8], key: &Key) -> io::Result<VecDeque<Bytes>> {
    let value = VALUES.with_borrow(|values| values.get(key).cloned());
    let value = value.ok_or_else(|| io::Error::other("a statement was cancelled before it was sent"))?;
    let value_bytes: usize = value.iter().map(Bytes::len).sum();
    let length = |bytes: usize| i32::try_from(bytes).map(i32::to_be_bytes).map_err(io::Error::other);
    let all_bytes = 2 * size_of::<i32>() + before.len() + value_bytes + BIND_END.len();
    let start = [&b"B"[..], &length(all_bytes)?[..], before, &length(value_bytes)?[..]].concat();
    Ok([Bytes::from(start)]
        .into_iter()
        .chain(value)
        .chain([BIND_END.into()])
        .filter(|piece| !piece.is_empty())
        .collect())
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Splicer<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_unsent(cx))?;
        while this.plain_bytes < bytes.len() {
            let message = first_message(&bytes[this.plain_bytes..]);
            let message = message.ok_or_else(|| io::Error::other("the client library wrote a part of a message"))?;
            match split_at_token(message) {
                None => this.plain_bytes += message.len(),
                Some(_) if this.plain_bytes > 0 => break,
                Some((before, key)) => {
                    this.unsent = with_value(before, key)?;
                    return Poll::Ready(Ok(message.len()));
                }
            }
        }
        let written = ready!(Pin::new(&mut this.stream).poll_write(cx, &bytes[..this.plain_bytes.min(bytes.len())]))?;
        this.plain_bytes -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Splicer<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Takes some bytes at every other call.
    struct Slow {
        taken: Vec<u8>,
        step_bytes: usize,
        is_full: bool,
    }

    impl AsyncWrite for Slow {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.is_full ^= true;
            if self.is_full {
                return Poll::Pending;
            }
            let step = &bytes[..bytes.len().min(self.step_bytes)];
            self.taken.extend_from_slice(step);
            Poll::Ready(Ok(step.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(cx)
        }
    }

    /// `Bind` with one parameter, and `Sync`.
    fn statement(parameter: &impl ToSql) -> Vec<u8> {
        let mut value = BytesMut::new();
        parameter.to_sql(&Type::BYTEA, &mut value).expect("bytes");
        let body = [&b"\0s\0\0\0\0\x01"[..], &(value.len() as u32).to_be_bytes(), &value, BIND_END].concat();
        [&b"B"[..], &(4 + body.len() as u32).to_be_bytes(), &body, b"S\0\0\0\x04"].concat()
    }

    fn sent(mut bytes: &[u8], step_bytes: usize) -> io::Result<Vec<u8>> {
        let mut splicer = Splicer::new(Slow { taken: Vec::new(), step_bytes, is_full: false });
        while !bytes.is_empty() {
            if let Poll::Ready(written) =
                Pin::new(&mut splicer).poll_write(&mut Context::from_waker(Waker::noop()), bytes)
            {
                bytes = &bytes[written?..];
            }
        }
        Ok(splicer.stream.taken)
    }

    #[test]
    fn the_server_gets_the_bytes_of_a_plain_parameter_however_the_writes_are_cut() {
        let pieces = [5, 0, 900, 140_000, 0, 7].map(|bytes| Bytes::from_iter((0..bytes).map(|at| (at % 251) as u8)));
        let (spliced, like_a_token) = (Spliced::new(pieces.to_vec()), statement(&vec![7_u8; 32]));
        let all = |large: Vec<u8>| [&b"\0\0\0\x08open"[..], &large, &like_a_token, &large].concat();
        for step_bytes in [3, 1000, usize::MAX] {
            assert!(sent(&all(statement(&spliced)), step_bytes).expect("sent") == all(statement(&pieces.concat())));
        }
    }

    #[test]
    fn the_token_of_a_cancelled_statement_is_not_sent_as_its_value() {
        let cancelled = statement(&Spliced::new(vec!["body".into()]));
        assert!(sent(&cancelled, usize::MAX).is_err_and(|error| error.to_string().contains("cancelled")));
    }
}
