// For LD_PRELOAD: locks as NFS has them. A shared one needs a file that is open for reading, an exclusive one for writing.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/file.h>
#include <sys/syscall.h>
#include <unistd.h>

int flock(int file, int operation) {
    int access = fcntl(file, F_GETFL) & O_ACCMODE;
    if ((operation & LOCK_SH && access == O_WRONLY) || (operation & LOCK_EX && access == O_RDONLY)) {
        errno = EBADF;
        return -1;
    }
    return syscall(SYS_flock, file, operation);
}
