//! The file of the Unix socket: made at the start, in place of one that a killed broker has left, and removed at the end.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::{
        fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use super::port::retry_while_taken;

/// Removes the file when it is dropped, unless another process has replaced it.
pub(super) struct SocketFile {
    path: PathBuf,
    inode: u64,
    /// It keeps the inode's number from being used again.
    _listener: UnixListener,
}

/// Listens at `path`. Like the port, it is open to all local users who can reach it: its directory limits that.
pub(super) fn listen(path: &Path) -> io::Result<(SocketFile, UnixListener)> {
    let listener = retry_while_taken(|| {
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, "a file that is no socket has this name"));
        }
        if UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
        UnixListener::bind(path)
    })?;
    let file = SocketFile { path: path.to_owned(), inode: fs::metadata(path)?.ino(), _listener: listener.try_clone()? };
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok((file, listener))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if fs::metadata(&self.path).is_ok_and(|file| file.ino() == self.inode) {
            let _or_at_the_next_start = fs::remove_file(&self.path);
        }
    }
}
