/* A preloaded library that writes a journal of all that a process does to the files and directories below one root.
 * power_disk.py reads it, and works out what a power failure could leave.
 *
 *   POWER_ROOT      the root: an absolute path without links
 *   POWER_JOURNAL   the journal, outside of the root
 *   POWER_STALL     no sync ends while this file exists
 *   POWER_SWALLOW   optional: the syncs whose "THREAD PATH" matches this pattern report success and do nothing
 *
 * One lock is held over each change and its entry, so the journal has the true order of all threads. A sync only takes
 * time and is noted: nothing has to reach the real disk. Calls that bypass libc are not seen, so the tests compare the
 * journal with the real directory at the end.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "ring_writes.h"

#define SAME_AS(name) __attribute__((alias(#name)))

enum kind {
    WRITE,  /* number: the offset; data: the bytes */
    RESIZE, /* number: the size */
    SYNC,   /* written when it ends; number: the length of the journal when it began */
    CREATE, /* number: 1 for a directory; data: the path */
    REMOVE, /* data: the path */
    RENAME, /* number: the length of the old path; data: both paths */
    SYNCED_WRITE, /* one write has reached the disk; number: the length of the journal behind its entry */
};

struct entry {
    uint32_t kind, data_bytes;
    uint64_t inode, number;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static const char *root, *stall, *swallow;
static int journal;
static uint64_t journal_bytes;

__attribute__((constructor)) static void start(void) {
    root = getenv("POWER_ROOT"), stall = getenv("POWER_STALL"), swallow = getenv("POWER_SWALLOW");
    journal = syscall(SYS_openat, AT_FDCWD, getenv("POWER_JOURNAL"), O_WRONLY | O_APPEND | O_CLOEXEC);
    if (!root || !stall || journal < 0) abort();
}

static void append(const void *bytes, size_t count) {
    if (syscall(SYS_write, journal, bytes, count) != (long)count) abort();
    journal_bytes += count;
}

/* Begins an entry. The caller appends its data. */
static void note(enum kind kind, uint64_t inode, uint64_t number, size_t data_bytes) {
    append(&(struct entry){kind, data_bytes, inode, number}, sizeof(struct entry));
}

static void note_path(enum kind kind, uint64_t inode, uint64_t number, const char *path) {
    note(kind, inode, number, strlen(path));
    append(path, strlen(path));
}

static long unlock_with(long result) {
    int error = errno;
    pthread_mutex_unlock(&lock);
    errno = error;
    return result;
}

static int is_watched(const char *path) {
    if (!root) return 0;
    size_t length = strlen(root);
    return strncmp(path, root, length) == 0 && (path[length] == '/' || path[length] == 0);
}

struct file {
    struct stat status;
    char path[PATH_MAX];
};

/* Whether a descriptor is of a file or a directory below the root. If so, it fills in `file`. */
static int find(int fd, struct file *file) {
    if (fstat(fd, &file->status) != 0 || !(S_ISREG(file->status.st_mode) || S_ISDIR(file->status.st_mode))) return 0;
    char link[32];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, file->path, sizeof file->path - 1);
    if (length < 0) abort();
    file->path[length] = 0;
    return is_watched(file->path);
}

/* The length of the journal behind this thread's last write. */
static __thread uint64_t written_at;

/* An offset of -1 stands for the descriptor's position. */
static ssize_t write_parts(int fd, const struct iovec *parts, int count, off_t offset) {
    struct file file;
    int is_noted = find(fd, &file);
    if (is_noted) pthread_mutex_lock(&lock);
    ssize_t written = syscall(SYS_pwritev2, fd, parts, count, offset, 0L, 0);
    if (!is_noted) return written;
    if (written > 0) {
        note(WRITE, file.status.st_ino, offset < 0 ? lseek(fd, 0, SEEK_CUR) - written : offset, written);
        for (size_t left = written; left > 0; parts++) {
            size_t bytes = parts->iov_len < left ? parts->iov_len : left;
            append(parts->iov_base, bytes);
            left -= bytes;
        }
        written_at = journal_bytes;
    }
    return unlock_with(written);
}

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset) {
    return write_parts(fd, parts, count, offset);
}

ssize_t writev(int fd, const struct iovec *parts, int count) { return write_parts(fd, parts, count, -1); }

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t offset) {
    return write_parts(fd, &(struct iovec){(void *)bytes, count}, 1, offset);
}

ssize_t write(int fd, const void *bytes, size_t count) { return pwrite(fd, bytes, count, -1); }

int ftruncate(int fd, off_t size) {
    struct file file;
    if (!find(fd, &file)) return syscall(SYS_ftruncate, fd, size);
    pthread_mutex_lock(&lock);
    long result = syscall(SYS_ftruncate, fd, size);
    if (result == 0) note(RESIZE, file.status.st_ino, size, 0);
    return unlock_with(result);
}

static int is_swallowed(const struct file *file) {
    char name[PATH_MAX + 32];
    pthread_getname_np(pthread_self(), name, 16);
    return swallow && fnmatch(swallow, strcat(strcat(name, " "), file->path), 0) == 0;
}

/* Now and then the disk is slow, so that a thread which does not wait for it gets ahead. */
static void take_time(void) {
    static unsigned seed;
    pthread_mutex_lock(&lock);
    unsigned takes_us = rand_r(&seed) % 16 == 0 ? 10000 : rand_r(&seed) % 500;
    pthread_mutex_unlock(&lock);
    usleep(takes_us + 100);
}

static void end_sync(enum kind kind, const struct file *file, uint64_t number) {
    do take_time();
    while (access(stall, F_OK) == 0);
    pthread_mutex_lock(&lock);
    note(kind, file->status.st_ino, number, 0);
    pthread_mutex_unlock(&lock);
}

int fsync(int fd) {
    struct file file;
    if (!find(fd, &file)) return syscall(SYS_fsync, fd);
    if (is_swallowed(&file)) return 0;
    pthread_mutex_lock(&lock);
    /* The broker calls fallocate without libc, so this is where its effect on the size is seen. */
    if (S_ISREG(file.status.st_mode) && fstat(fd, &file.status) == 0) {
        note(RESIZE, file.status.st_ino, file.status.st_size, 0);
    }
    uint64_t began = journal_bytes;
    pthread_mutex_unlock(&lock);
    end_sync(SYNC, &file, began);
    return 0;
}

/* Writes in a ring land in any order. */
static long ring_write(int fd, const void *bytes, size_t count, off_t offset, int flags) {
    struct file file;
    take_time();
    long written = pwrite(fd, bytes, count, offset);
    if (written > 0 && flags & RWF_DSYNC && find(fd, &file) && !is_swallowed(&file)) {
        end_sync(SYNCED_WRITE, &file, written_at);
    }
    return written;
}

int open(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    if (!is_watched(path)) return syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    pthread_mutex_lock(&lock);
    int is_new = access(path, F_OK) != 0;
    int fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
    struct stat status;
    if (fd >= 0 && fstat(fd, &status) == 0) {
        if (is_new) note_path(CREATE, status.st_ino, 0, path);
        else if (flags & O_TRUNC) note(RESIZE, status.st_ino, 0, 0);
    }
    return unlock_with(fd);
}

int mkdir(const char *path, mode_t mode) {
    pthread_mutex_lock(&lock);
    long result = syscall(SYS_mkdirat, AT_FDCWD, path, mode);
    struct stat status;
    if (result == 0 && is_watched(path) && stat(path, &status) == 0) note_path(CREATE, status.st_ino, 1, path);
    return unlock_with(result);
}

static int remove_name(const char *path, int flags) {
    pthread_mutex_lock(&lock);
    long result = syscall(SYS_unlinkat, AT_FDCWD, path, flags);
    if (result == 0 && is_watched(path)) note_path(REMOVE, 0, 0, path);
    return unlock_with(result);
}

int unlink(const char *path) { return remove_name(path, 0); }

int rmdir(const char *path) { return remove_name(path, AT_REMOVEDIR); }

int rename(const char *from, const char *to) {
    pthread_mutex_lock(&lock);
    long result = syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
    if (result == 0 && is_watched(to)) {
        note(RENAME, 0, strlen(from), strlen(from) + strlen(to));
        append(from, strlen(from));
        append(to, strlen(to));
    }
    return unlock_with(result);
}

int fdatasync(int) SAME_AS(fsync);
int ftruncate64(int, off64_t) SAME_AS(ftruncate);
int open64(const char *, int, ...) SAME_AS(open);
ssize_t pwrite64(int, const void *, size_t, off64_t) SAME_AS(pwrite);
ssize_t pwritev64(int, const struct iovec *, int, off64_t) SAME_AS(pwritev);
