//! One connection. It passes decoded events to its role, and writes all requests that the role starts at once.
//!
//! When the connection is lost, its requests in flight count as failed. It is reopened with growing pauses for as long
//! as the run goes on. If the broker refuses the token, the run ends.

use std::{
    future::poll_fn,
    io,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use queen_runtime::{Notify, monotonic_ns, sleep};

use super::{
    core::{Core, Local},
    denial,
    role::{Loss, Role},
    socket::{Received, Socket},
};
use crate::driver::{AnswerCount, Driver, Event};

/// How many reads a connection may do in a row before others get their turn.
const READS_PER_TURN: usize = 8;

/// The shortest and the longest pause before a lost connection is reopened.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// One connection of a run.
pub(super) struct Connection {
    local: Rc<Local>,
    slot: usize,
    notify: Rc<Notify>,
    driver: Box<dyn Driver>,
    role: Box<dyn Role>,
    /// The bytes of an incomplete answer.
    input: Vec<u8>,
    out: Vec<u8>,
    /// How many bytes of `out` are written.
    written: usize,
    /// The driver's handshake is not answered yet.
    is_in_handshake: bool,
    /// The role has not sent anything on this connection yet.
    is_fresh: bool,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.on_end();
    }
}

impl Connection {
    pub(super) fn new(local: &Rc<Local>, slot: usize, driver: Box<dyn Driver>, role: Box<dyn Role>) -> Self {
        let notify = Rc::clone(&local.core.borrow().slots[slot].notify);
        Self {
            local: Rc::clone(local),
            slot,
            notify,
            driver,
            role,
            input: Vec::new(),
            out: Vec::new(),
            written: 0,
            is_in_handshake: false,
            is_fresh: false,
        }
    }

    /// Works on `socket`, and on a new connection to the target whenever that is lost, until it is cancelled.
    pub(super) async fn work(mut self, mut socket: Socket) {
        let plan = Arc::clone(&self.local.core.borrow().plan);
        let mut pause = PAUSE_MIN;
        loop {
            self.open();
            let opened_ns = monotonic_ns();
            let loss = match self.local.sockets.add(&socket, self.slot as u64) {
                Ok(()) => poll_fn(|cx| self.poll(cx, &mut socket)).await,
                Err(_) => Loss::Disconnected,
            };
            drop(socket);
            self.on_loss(loss);
            if Duration::from_nanos(monotonic_ns() - opened_ns) > PAUSE_MAX {
                pause = PAUSE_MIN;
            }
            socket = loop {
                sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
                match Socket::connect(&plan.target).await {
                    Ok(socket) => break socket,
                    Err(_) => self.fail("not_connected"),
                }
            };
        }
    }

    fn open(&mut self) {
        self.input.clear();
        self.out.clear();
        self.written = 0;
        self.is_in_handshake = self.driver.handshake(&mut self.out) == AnswerCount::One;
        self.is_fresh = true;
    }

    fn on_loss(&mut self, loss: Loss) {
        let local = Rc::clone(&self.local);
        let core = &mut *local.core.borrow_mut();
        core.set_now(monotonic_ns());
        if self.driver.has_session_expired() {
            core.shared.deny("token_expired");
        }
        let requests = self.role.on_loss(loss, core);
        core.recorder.failed(loss.code(), core.now_ns, requests.max(1));
        core.stop_waiting(self.slot);
        self.report(core);
        local.notify_timer(core);
    }

    /// Counts the requests that are unanswered at the end of the run. Their messages are not lost: they may have
    /// arrived.
    fn on_end(&mut self) {
        let local = Rc::clone(&self.local);
        let core = &mut *local.core.borrow_mut();
        let requests = self.role.on_loss(Loss::Timeout, core);
        if core.slots[self.slot].paced {
            core.recorder.failed("unanswered", core.now_ns, requests);
        }
    }

    fn fail(&self, code: &str) {
        let core = &mut *self.local.core.borrow_mut();
        core.set_now(monotonic_ns());
        core.recorder.failed(code, core.now_ns, 1);
    }

    /// Reads, lets the role act and writes, until everything else would block. Ready when the connection is lost.
    fn poll(&mut self, cx: &mut Context<'_>, socket: &mut Socket) -> Poll<Loss> {
        let local = Rc::clone(&self.local);
        for _ in 0..READS_PER_TURN {
            let has_read = match self.read(socket, &local) {
                Ok(has_read) => has_read,
                Err(loss) => return Poll::Ready(loss),
            };
            let is_woken = self.notify.poll_wait(cx).is_ready();
            {
                let core = &mut *local.core.borrow_mut();
                if std::mem::take(&mut core.slots[self.slot].timed_out) {
                    return Poll::Ready(Loss::Timeout);
                }
                if !self.is_in_handshake && (has_read || is_woken || self.is_fresh) {
                    if !has_read {
                        core.set_now(monotonic_ns());
                    }
                    self.is_fresh = false;
                    self.role.send(&mut *self.driver, &mut self.out, core);
                }
                local.notify_timer(core);
            }
            let Ok(is_written) = self.write(socket) else { return Poll::Ready(Loss::Disconnected) };
            if !has_read && !is_woken {
                let core = &mut *local.core.borrow_mut();
                core.slots[self.slot].started |= is_written && !self.is_fresh;
                self.report(core);
                return Poll::Pending;
            }
        }
        self.report(&mut local.core.borrow_mut());
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Updates what the executor needs to know to end the run, and to detect a timeout.
    fn report(&self, core: &mut Core) {
        let slot = &mut core.slots[self.slot];
        slot.deadline_ns = self.role.deadline_ns();
        slot.busy = self.role.is_busy();
        slot.exhausted = self.role.is_exhausted();
    }

    /// Reads once, if the socket may have bytes, and passes the decoded events to the role. False if there was nothing
    /// to read.
    fn read(&mut self, socket: &mut Socket, local: &Local) -> Result<bool, Loss> {
        let core = &mut *local.core.borrow_mut();
        if !core.slots[self.slot].readable {
            return Ok(false);
        }
        let scratch = &mut **local.scratch.borrow_mut();
        let Received { bytes, has_more } = socket.read(scratch).map_err(|_| Loss::Disconnected)?;
        core.slots[self.slot].readable = has_more;
        if bytes == 0 {
            return Ok(false);
        }
        core.set_now(monotonic_ns());
        let (driver, role, is_in_handshake) = (&mut *self.driver, &mut *self.role, &mut self.is_in_handshake);
        let mut on_event = |event: Event<'_>| match event {
            Event::Answered { .. } if *is_in_handshake => *is_in_handshake = false,
            Event::Refused { code } if denial::is_final(code) => {
                core.shared.deny(code);
                role.on_event(event, core);
            }
            event => role.on_event(event, core),
        };
        let read = &scratch[..bytes];
        let decoded = if self.input.is_empty() {
            driver.decode(read, &mut on_event).map(|taken| self.input.extend_from_slice(&read[taken..]))
        } else {
            self.input.extend_from_slice(read);
            driver.decode(&self.input, &mut on_event).map(|taken| drop(self.input.drain(..taken)))
        };
        decoded.map(|()| true).map_err(|_| Loss::Garbled)
    }

    /// Writes the requests of the role. False if the socket accepts no more bytes now.
    fn write(&mut self, socket: &mut Socket) -> io::Result<bool> {
        if !socket.write(&self.out, &mut self.written)? {
            return Ok(false);
        }
        self.out.clear();
        self.written = 0;
        Ok(true)
    }
}
