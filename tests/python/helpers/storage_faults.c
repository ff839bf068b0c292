/* Preloaded into a broker, this makes calls on the files of bodies fail, wait, or end the process.
 *
 * The directory TEST_FAULTS has a file for each call that goes wrong, named after the call. It says what happens: "eio",
 * "enospc", "wait" (for as long as the file exists), "kill", or "kill after". Each call on a path below bodies/ adds a line
 * to the file "calls" there. */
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

#define PATH_BYTES 4096

enum { GO_ON, FAIL, KILL_AFTER };

static int open_ours(const char *name, int flags, char *path) {
    snprintf(path, PATH_BYTES, "%s/%s", getenv("TEST_FAULTS"), name);
    return syscall(SYS_openat, AT_FDCWD, path, flags, 0600);
}

static int before(const char *call, const char *target) {
    char path[PATH_BYTES], fault[16] = {0};
    const char *name = strstr(target, "/bodies");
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
    errno = strcmp(fault, "enospc") ? EIO : ENOSPC;
    return FAIL;
}

static long call(const char *name, const char *target, long number, long a, long b, long c, long d) {
    int fate = before(name, target);
    if (fate == FAIL) return -1;
    long result = syscall(number, a, b, c, d);
    if (fate == KILL_AFTER) kill(getpid(), SIGKILL);
    return result;
}

static long call_on(const char *name, long number, int fd, long b, long c) {
    char link[64], target[PATH_BYTES] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, target, sizeof target - 1) < 0) target[0] = 0;
    return call(name, target, number, fd, b, c, 0);
}

int fsync(int fd) { return call_on("fsync", SYS_fsync, fd, 0, 0); }

int fdatasync(int fd) { return call_on("fdatasync", SYS_fdatasync, fd, 0, 0); }

ssize_t writev(int fd, const struct iovec *parts, int count) {
    return call_on("writev", SYS_writev, fd, (long)parts, count);
}

int mkdir(const char *path, mode_t mode) { return call("mkdir", path, SYS_mkdirat, AT_FDCWD, (long)path, mode, 0); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return call("create", flags & O_CREAT ? path : "", SYS_openat, AT_FDCWD, (long)path, flags, mode);
}
