//! Reads that also tell when their bytes have arrived, from the kernel's timestamps on packets (`SO_TIMESTAMPNS`).

use std::{
    mem,
    os::fd::{AsRawFd, BorrowedFd},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use rustix::io::Errno;

/// The control message of a read with a timestamp.
#[repr(C)]
struct Timestamp {
    header: libc::cmsghdr,
    time: libc::timespec,
}

/// Reads like `recv`, without waiting. Also returns when the last of the bytes have arrived, if the socket has
/// [timestamps](crate::TcpListener::stamp_arrivals).
pub(super) fn receive(socket: BorrowedFd<'_>, buffer: &mut [u8]) -> Result<(usize, Option<Instant>), Errno> {
    let mut slice = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
    // SAFETY: both consist of integers and raw pointers, for which zero is valid.
    let (mut message, mut stamp): (libc::msghdr, Timestamp) = unsafe { mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut slice, 1);
    (message.msg_control, message.msg_controllen) = ((&raw mut stamp).cast(), size_of::<Timestamp>() as _);
    // SAFETY: the message points to `buffer` and `stamp` with their sizes, and both outlive the call.
    let read = unsafe { libc::recvmsg(socket.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
    let Ok(read) = usize::try_from(read) else {
        return Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO));
    };
    let is_stamped = (stamp.header.cmsg_level, stamp.header.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS);
    Ok((read, is_stamped.then(|| instant_of(stamp.time)).flatten()))
}

/// The instant of a recent time on the wall clock.
fn instant_of(time: libc::timespec) -> Option<Instant> {
    let time = UNIX_EPOCH + Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?);
    // In this order, a pause between the two clocks makes the bytes younger, not older.
    let age = SystemTime::now().duration_since(time).ok()?;
    Instant::now().checked_sub(age)
}
