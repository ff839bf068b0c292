//! The driver on io_uring. The ring polls descriptors and [writes files](crate::RingWrite), and the thread sleeps in it.
//!
//! A descriptor gets a single poll for its whole life (a multishot poll). Each time that something happens to it, a
//! completion says what. A socket's reads and writes are separate calls that do not wait. So a turn of the executor costs one
//! system call when it sleeps and none when there is no event, however many descriptors there are.
//!
//! The kernel delivers completions only when the thread asks for them (`DEFER_TASKRUN`). Older kernels do not have this
//! mode: there, completions interrupt the thread.

use std::{collections::VecDeque, io, mem, os::fd::AsRawFd as _, sync::Arc};

use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};
use rustix::io::Errno;
use slab::Slab;

use super::{
    crowd::{Crowd, Past},
    poller::Sleep,
    watches::{EVENTS, NO_WATCH, Watch, Watches},
};
use crate::{driver::RingForm, ring_write::Request};

/// Requests that fit into the ring before they have to be submitted.
const SUBMISSIONS_MAX: u32 = 256;

/// Completions that fit into the ring before the kernel stores them elsewhere.
const COMPLETIONS_MAX: u32 = 4_096;

/// How often a turn asks for more events of a crowd.
const CROWD_ENTERS_MAX: usize = 8;

/// The lower half of a write's token, which no watch has. The upper half is its key.
const WRITE: u32 = u32::MAX;

/// The maximum amount of memory that the kernel counts as locked for a ring, in bytes: an entry of 64 and an index of 4
/// for each submission, 16 for each completion, and two pages that are partly filled.
pub const RING_LOCKED_BYTES: u64 = SUBMISSIONS_MAX as u64 * (64 + 4) + COMPLETIONS_MAX as u64 * 16 + 2 * 4096;

/// The form that rings have on this kernel.
///
/// # Errors
///
/// When no ring can be created.
pub fn ring_form() -> io::Result<RingForm> {
    build(RingForm::Newest, 1, 2).map(|(_, form)| form)
}

/// Creates a ring of the form `form`, or of the older form if the kernel does not know it.
fn build(form: RingForm, submissions: u32, completions: u32) -> io::Result<(IoUring, RingForm)> {
    let mut builder = IoUring::builder();
    builder.dontfork().setup_clamp().setup_cqsize(completions);
    if form == RingForm::Newest {
        builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag();
    }
    match builder.build(submissions) {
        Err(error) if form == RingForm::Newest && Errno::from_io_error(&error) == Some(Errno::INVAL) => {
            build(RingForm::Interrupting, submissions, completions)
        }
        // Multishot polls came with Linux 5.13, and have no flag of their own.
        Ok(ring) if !ring.params().is_feature_resource_tagging() => Err(io::ErrorKind::Unsupported.into()),
        // A filter of system calls may allow a ring, and forbid entering it.
        Ok(ring) => ignore_transient(ring.submit()).map(|_| (ring, form)),
        Err(error) => Err(error),
    }
}

/// Keeps the kernel's workers for this thread to the helpers' CPUs. By default they ignore even the affinity of the process.
/// Linux 5.13 refuses it.
fn confine_workers(ring: &IoUring) -> io::Result<()> {
    let cpus = crate::helper::helper_cpus()?;
    // SAFETY: the set is an array of integers, and empty with zeros.
    let mut set: libc::cpu_set_t = unsafe { mem::zeroed() };
    for cpu in (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| cpus.is_set(*cpu)) {
        // SAFETY: it only sets a bit, and both kinds of sets have the same size.
        unsafe { libc::CPU_SET(cpu, &mut set) };
    }
    ring.submitter().register_iowq_aff(&set)
}

/// The ring of one executor.
pub(crate) struct Ring {
    ring: IoUring,
    /// Requests that found no room, in order. They are submitted with the next turn.
    backlog: VecDeque<squeue::Entry>,
    /// The flags of a turn that sleeps.
    sleep_flags: EnterFlags,
    /// The writes that have not completed.
    writes: Slab<Arc<Request>>,
}

impl Drop for Ring {
    /// Closing a ring does not wait for its writes, so their memory is never freed.
    fn drop(&mut self) {
        self.writes.drain().for_each(mem::forget);
    }
}

impl Ring {
    /// Creates a ring for this thread only.
    pub(crate) fn new(form: RingForm, counts_iowait: bool) -> io::Result<Self> {
        let (ring, _) = build(form, SUBMISSIONS_MAX, COMPLETIONS_MAX)?;
        let _placed_or_left = confine_workers(&ring);
        // Otherwise polls in flight count as disk I/O, and an idle core looks as if it waited for a disk.
        let is_iowait = counts_iowait || !ring.params().is_feature_no_iowait();
        let sleep_flags = if is_iowait { EnterFlags::empty() } else { EnterFlags::NO_IOWAIT };
        Ok(Self { ring, backlog: VecDeque::new(), sleep_flags, writes: Slab::new() })
    }

    /// Starts the poll of a descriptor.
    pub(crate) fn arm(&mut self, watch: Watch, watches: &Watches) {
        let fd = types::Fd(watches.fd(watch));
        self.push(opcode::PollAdd::new(fd, EVENTS).multi(true).build().user_data(watch.token()));
    }

    /// Ends the poll of a descriptor. This takes effect with the executor's next turn: until then the poll keeps the
    /// file open in the kernel, even if the descriptor is closed.
    pub(crate) fn cancel(&mut self, watch: Watch) {
        // `PollRemove` would not do: it fails, and leaves the poll, while an event of it is on the way.
        self.push(opcode::AsyncCancel::new(watch.token()).build().user_data(NO_WATCH));
    }

    /// Starts a write at once, so that the disk works while the other tasks run.
    ///
    /// A worker of the kernel issues it, because this thread must not wait for the disk. Inline, it would: ext4 updates the
    /// file's time in its own journal. Before Linux 6.12 it could also wait for a freeze of the file system, which waits for
    /// this thread to complete the write before.
    pub(crate) fn write(&mut self, request: Arc<Request>) {
        let (fd, bytes) = (types::Fd(request.file.as_raw_fd()), &(*request.buffer).as_ref()[..request.len]);
        let write = opcode::Write::new(fd, bytes.as_ptr(), u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        let entry = write.offset(request.at).rw_flags(libc::RWF_DSYNC).build().flags(squeue::Flags::ASYNC);
        let key = self.writes.insert(request) as u64;
        self.push(entry.user_data(key << 32 | u64::from(WRITE)));
        let _or_with_the_next_turn = self.ring.submit();
    }

    /// Submits the pending requests and processes the completions. With `sleep`, waits until there is one.
    pub(crate) fn turn(&mut self, sleep: Option<Sleep>, watches: &mut Watches, crowd: &mut Crowd) -> io::Result<()> {
        self.push_backlog()?;
        // A request in the backlog may be the one that would end the sleep.
        self.enter(sleep.filter(|_| self.backlog.is_empty()))?;
        self.process_completions(watches, crowd);
        // The kernel hands out some 20 events at a time, and that of an active connection may be behind a crowd's.
        for _ in 0..CROWD_ENTERS_MAX {
            if !crowd.waits() || !self.ring.submission().taskrun() {
                break;
            }
            self.enter(None)?;
            self.process_completions(watches, crowd);
        }
        Ok(())
    }

    fn enter(&mut self, sleep: Option<Sleep>) -> io::Result<()> {
        let submissions = self.ring.submission();
        let nothing_to_do = submissions.is_empty() && !submissions.taskrun() && !submissions.cq_overflow();
        drop(submissions);
        let has_completions = !self.ring.completion().is_empty();
        let entered = match sleep {
            Some(sleep) if !has_completions => {
                let limit = sleep.limit().map(types::Timespec::from);
                let mut arguments = types::SubmitArgs::new();
                if let Some(limit) = &limit {
                    arguments = arguments.timespec(limit);
                }
                self.ring.submitter().submit_with_args_and_flags(1, &arguments, self.sleep_flags)
            }
            _ if nothing_to_do => return Ok(()),
            _ => self.ring.submit(),
        };
        ignore_transient(entered).map(drop)
    }

    fn process_completions(&mut self, watches: &mut Watches, crowd: &mut Crowd) {
        let mut to_arm = Vec::new();
        for completion in self.ring.completion() {
            let token = completion.user_data();
            if token as u32 == WRITE
                && let Some(write) = self.writes.try_remove((token >> 32) as usize)
                && let Some(waker) = write.complete(completion.result())
            {
                crowd.add(waker, Past::Active);
            }
            let Some((watch, state)) = watches.of_token(token) else { continue };
            let needs_poll = match u32::try_from(completion.result()) {
                Ok(events) => {
                    state.report(events, crowd);
                    // The kernel ends a multishot poll when it has no room for a completion.
                    !cqueue::more(completion.flags())
                }
                Err(_) => state.report_failed_poll(crowd),
            };
            if needs_poll {
                to_arm.push(watch);
            }
        }
        to_arm.into_iter().for_each(|watch| self.arm(watch, watches));
    }

    /// Puts a request into the ring. If there is no room, the request waits for the next turn.
    fn push(&mut self, entry: squeue::Entry) {
        if !self.backlog.is_empty() || !self.try_push(&entry) {
            self.backlog.push_back(entry);
        }
    }

    fn try_push(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: polls and cancellations refer to no memory of ours. The owner of a polled descriptor keeps it open until
        // `cancel`; if it is closed nevertheless, the poll fails with an error. The file and the buffer of a write stay in
        // `writes` until its completion, and nobody can change a buffer that is shared.
        unsafe { self.ring.submission().push(entry) }.is_ok()
    }

    /// Moves the backlog into the ring, as far as the kernel accepts it.
    fn push_backlog(&mut self) -> io::Result<()> {
        while let Some(entry) = self.backlog.pop_front() {
            if self.try_push(&entry) {
                continue;
            }
            self.backlog.push_front(entry);
            if ignore_transient(self.ring.submit())?.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns what the kernel did, or `None` if it did nothing for now: the time is up, a signal came, or completions have
/// to be processed before more can be submitted.
fn ignore_transient(entered: io::Result<usize>) -> io::Result<Option<usize>> {
    match entered {
        Ok(submitted) => Ok(Some(submitted)),
        Err(error) => match Errno::from_io_error(&error) {
            Some(Errno::TIME | Errno::INTR | Errno::BUSY | Errno::AGAIN) => Ok(None),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::{
        os::fd::{AsRawFd, OwnedFd},
        time::Duration,
    };

    use rustix::{
        event::{EventfdFlags, eventfd},
        io::fcntl_dupfd_cloexec,
    };

    use super::{super::take_turn, *};

    /// An eventfd with a descriptor number that no other test uses.
    fn counter(number: i32) -> OwnedFd {
        let counter = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).expect("a counter");
        let moved = fcntl_dupfd_cloexec(&counter, number).expect("a number");
        assert_eq!(moved.as_raw_fd(), number, "it is free");
        moved
    }

    /// A ring without descriptors. Where io_uring is forbidden, there is nothing to test, and `./test` says so.
    fn new_ring(form: RingForm) -> Option<(Ring, Watches)> {
        match Ring::new(form, false) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::PERM | Errno::NOSYS)) => {
                queen_testing::leave_out("io_uring is forbidden here");
                None
            }
            made => Some((made.expect("a ring"), Watches::default())),
        }
    }

    fn watch(ring: &mut Ring, watches: &mut Watches, fd: &OwnedFd) -> Watch {
        let watch = watches.insert(fd.as_raw_fd());
        ring.arm(watch, watches);
        watch
    }

    fn turn(ring: &mut Ring, watches: &mut Watches) {
        ring.turn(Some(Sleep::AtMost(Duration::from_millis(20))), watches, &mut Crowd::new()).expect("a turn");
    }

    /// Otherwise the descriptor would never report an event again, and it may be the one that wakes the executor.
    #[test]
    fn a_poll_that_ended_with_an_error_is_started_once_more() {
        let _turn = take_turn();
        for (form, number) in [(RingForm::Newest, 800), (RingForm::Interrupting, 801)] {
            let Some((mut ring, mut watches)) = new_ring(form) else { return };
            let closed = counter(number);
            let watch = watch(&mut ring, &mut watches, &closed);
            drop(closed);
            turn(&mut ring, &mut watches);
            assert!(watches.may_read(watch) && !watches.has_ended(watch), "a read finds out what happened");
            watches.clear_readable(watch);
            let counter = counter(number);
            turn(&mut ring, &mut watches);
            assert!(!watches.may_read(watch), "there is nothing to read");
            rustix::io::write(&counter, &1_u64.to_ne_bytes()).expect("room");
            turn(&mut ring, &mut watches);
            assert!(watches.may_read(watch));
        }
    }

    #[test]
    fn a_write_keeps_its_buffer_until_it_has_completed_also_if_nobody_waits_for_it() {
        let Some(_) = new_ring(RingForm::Newest) else { return };
        let write = async || {
            let memory = rustix::fs::memfd_create("written", rustix::fs::MemfdFlags::CLOEXEC).expect("a file");
            let (file, buffer) = (Arc::new(std::fs::File::from(memory)), Arc::new(b"abcdef".to_vec()));
            let start = |len, at| crate::RingWrite::start(Arc::clone(&file), Arc::<Vec<u8>>::clone(&buffer), len, at);
            drop(start(2, 0));
            assert_eq!(Arc::strong_count(&buffer), 2);
            let awaited = start(3, 2);
            assert_eq!(std::future::poll_fn(|cx| awaited.poll(cx.waker())).await.expect("room"), 3);
            drop(awaited);
            while Arc::strong_count(&buffer) > 1 {
                crate::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(io::read_to_string(&*file).expect("text"), "ababc");
        };
        let executor = crate::Executor::spawn("writes", crate::ExecutorOptions::default(), write);
        executor.expect("an executor").join().expect("the test passes");
    }

    #[test]
    fn a_descriptor_that_cannot_be_polled_has_ended() {
        let _turn = take_turn();
        let Some((mut ring, mut watches)) = new_ring(RingForm::Newest) else { return };
        let closed = counter(802);
        let watch = watch(&mut ring, &mut watches, &closed);
        drop(closed);
        turn(&mut ring, &mut watches);
        turn(&mut ring, &mut watches);
        assert!(watches.has_ended(watch));
    }

    #[test]
    fn requests_beyond_the_room_of_the_ring_are_submitted_later() {
        let _turn = take_turn();
        let Some((mut ring, mut watches)) = new_ring(RingForm::Newest) else { return };
        let counters: Vec<_> = (0..3 * SUBMISSIONS_MAX)
            .map(|_| eventfd(1, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).expect("a counter"))
            .collect();
        let all: Vec<_> = counters.iter().map(|counter| watch(&mut ring, &mut watches, counter)).collect();
        assert!(!ring.backlog.is_empty());
        // The kernel delivers about twenty at a time to a thread that waits for one.
        let turns = (0..SUBMISSIONS_MAX).take_while(|_| {
            turn(&mut ring, &mut watches);
            !all.iter().all(|&watch| watches.may_read(watch))
        });
        assert!(turns.count() < SUBMISSIONS_MAX as usize, "every poll reports its event");
        all.into_iter().for_each(|watch| ring.cancel(watch));
        turn(&mut ring, &mut watches);
        assert!(ring.backlog.is_empty());
    }
}
