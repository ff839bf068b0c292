//! Carries a link between two members that cannot reach each other.
//!
//! The dialer opens an ordinary link to the relay, and names the other member as the address that it has dialled. Once the
//! dialer has authenticated, the relay connects to that member and copies bytes. The two ends then authenticate each other
//! as on any link, so the far one may run an older release.

use std::{
    future::poll_fn,
    io, mem,
    task::{Context, Poll, ready},
};

use queen_coop as coop;
use queen_runtime::{self as rt, timeout};

use super::{
    Peers,
    dial::dial,
    link::{CONNECT_TIMEOUT, SILENCE_TIMEOUT},
    pipe::Pipe,
};
use crate::shard::node::Cluster;

/// What stands before the id of the member. No `host:port` has a slash.
pub(super) const PREFIX: &str = "relay/";

/// Connects an authenticated dialer to a member, until either of them closes.
pub(super) async fn carry(peers: &Peers, cluster: &Cluster, near: &mut Pipe<'_>, to: &str) -> io::Result<()> {
    let member = peers.links.reached_directly(to).ok_or(io::ErrorKind::HostUnreachable)?;
    let (mut stream, early) =
        timeout(CONNECT_TIMEOUT, dial(peers, cluster, &member)).await.ok_or(io::ErrorKind::TimedOut)??;
    let mut far = Pipe::new(peers, &mut stream, early, SILENCE_TIMEOUT)?;
    let mut is_near_first = true;
    poll_fn(|cx| {
        // Neither direction may use up the budget of every turn.
        is_near_first = !is_near_first;
        for is_from_near in [is_near_first, !is_near_first] {
            let copied =
                if is_from_near { poll_copy(peers, cx, near, &mut far) } else { poll_copy(peers, cx, &mut far, near) };
            if copied.is_ready() {
                return copied;
            }
        }
        Poll::Pending
    })
    .await
}

/// Reads only when the last bytes are written, so a slow end slows the other one down. Ready at the end of `from`.
fn poll_copy(peers: &Peers, cx: &mut Context<'_>, from: &mut Pipe<'_>, to: &mut Pipe<'_>) -> Poll<io::Result<()>> {
    loop {
        ready!(to.poll_write(cx, |out, _| *out = mem::take(&mut from.input)))?;
        ready!(rt::poll_budget(cx));
        if !ready!(from.poll_read(cx, &mut peers.scratch.borrow_mut(), 0))? {
            return Poll::Ready(Ok(()));
        }
        coop::spend_bytes(from.input.len());
    }
}
