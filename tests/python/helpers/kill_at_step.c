// Preloaded, it kills the process before it renames something or removes a directory for the KILL_AT_STEP-th time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdlib.h>

static void step(void) {
    static int steps;
    if (++steps == atoi(getenv("KILL_AT_STEP"))) raise(SIGKILL);
}

int rename(const char *from, const char *to) {
    step();
    return ((int (*)(const char *, const char *))dlsym(RTLD_NEXT, "rename"))(from, to);
}

int rmdir(const char *path) {
    step();
    return ((int (*)(const char *))dlsym(RTLD_NEXT, "rmdir"))(path);
}
