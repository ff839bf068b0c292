/* Preloaded into a broker, this makes calls on the files of bodies fail, wait, or end the process.
 *
 * The directory TEST_FAULTS has a file for each call that goes wrong, named after the call. It says what happens: an
 * error such as "eio", "enospc after" the call has had its effect, "short", "wait" (for as long as the file exists), "kill", or
 * "kill after". Each call on a path below bodies/ adds a line to the file "calls" there.
 *
 * The call "ring" is a write through io_uring, "direct" one with O_DIRECT outside of it, and "wal" one to SQLite's log. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "ring_writes.h"

#define PATH_BYTES 4096

enum { GO_ON, FAIL, FAIL_AFTER, SHORT, KILL_AFTER };

static const struct { const char *name; int number; } ERRORS[] = {
    {"eio", EIO}, {"enospc", ENOSPC}, {"edquot", EDQUOT}, {"efbig", EFBIG},
    {"eagain", EAGAIN}, {"eintr", EINTR}, {"ecanceled", ECANCELED}, {"einval", EINVAL},
};

static int open_ours(const char *name, int flags, char *path) {
    snprintf(path, PATH_BYTES, "%s/%s", getenv("TEST_FAULTS"), name);
    return syscall(SYS_openat, AT_FDCWD, path, flags, 0600);
}

static int before(const char *call, const char *target) {
    char path[PATH_BYTES], fault[32] = {0};
    const char *name = strstr(target, strcmp(call, "wal") ? "/bodies" : "/queen.db-wal");
    if (!name) return GO_ON;
    int calls = open_ours("calls", O_WRONLY | O_CREAT | O_APPEND, path);
    dprintf(calls, "%s %s\n", call, name + 1);
    close(calls);
    int file = open_ours(call, O_RDONLY, path);
    if (file < 0) return GO_ON;
    ssize_t length = read(file, fault, sizeof fault - 1);
    close(file);
    if (length <= 0) return GO_ON;
    if (!strcmp(fault, "kill after")) return KILL_AFTER;
    if (!strcmp(fault, "kill")) kill(getpid(), SIGKILL);
    if (!strcmp(fault, "wait")) {
        while (access(path, F_OK) == 0) usleep(1000);
        return GO_ON;
    }
    if (!strcmp(fault, "short")) return SHORT;
    for (size_t index = 0; index < sizeof ERRORS / sizeof *ERRORS; index++) {
        if (strncmp(fault, ERRORS[index].name, strlen(ERRORS[index].name))) continue;
        errno = ERRORS[index].number;
        return strstr(fault, " after") ? FAIL_AFTER : FAIL;
    }
    abort();
}

static long call(const char *name, const char *target, long number, long a, long b, long c, long d) {
    int fate = before(name, target), error = errno;
    if (fate == FAIL) return -1;
    long result = syscall(number, a, b, fate == SHORT && c > 4096 ? 4096 : c, d);
    if (fate == KILL_AFTER) kill(getpid(), SIGKILL);
    return fate == FAIL_AFTER ? errno = error, -1 : result;
}

static long call_on(const char *name, long number, int fd, long b, long c, long d) {
    char link[64], target[PATH_BYTES] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, target, sizeof target - 1) < 0) target[0] = 0;
    if (!strcmp(name, "pwrite") && strstr(target, "/queen.db-wal")) name = "wal";
    return call(name, target, number, fd, b, c, d);
}

int fsync(int fd) { return call_on("fsync", SYS_fsync, fd, 0, 0, 0); }

int fdatasync(int fd) { return call_on("fdatasync", SYS_fdatasync, fd, 0, 0, 0); }

ssize_t writev(int fd, const struct iovec *parts, int count) {
    return call_on("writev", SYS_writev, fd, (long)parts, count, 0);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    return call_on(fcntl(fd, F_GETFL) & O_DIRECT ? "direct" : "pwrite", SYS_pwrite64, fd, (long)bytes, count, offset);
}

static long ring_write(int fd, const void *bytes, size_t count, off_t offset, int flags) {
    if (flags != RWF_DSYNC || !(fcntl(fd, F_GETFL) & O_DIRECT)) abort();
    return call_on("ring", SYS_pwrite64, fd, (long)bytes, count, offset);
}

int mkdir(const char *path, mode_t mode) { return call("mkdir", path, SYS_mkdirat, AT_FDCWD, (long)path, mode, 0); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return call("create", flags & O_CREAT ? path : "", SYS_openat, AT_FDCWD, (long)path, flags, mode);
}
