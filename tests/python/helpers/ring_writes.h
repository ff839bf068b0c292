/* Lets a preloaded library see the writes that a process submits to io_uring, which pass no function of libc.
 *
 * Each such write is taken out of the ring, and `ring_write` runs for it on a thread of its own. In its place the ring polls an
 * eventfd, and that completion gets the result. This relies on rings that post completions only while they are entered. Older
 * ones are refused, and the broker uses epoll. */
#include <dlfcn.h>
#include <errno.h>
#include <linux/io_uring.h>
#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#define DEFER_TASKRUN (1U << 13)

/* As pwritev2 with one part. */
static long ring_write(int fd, const void *bytes, size_t count, off_t offset, int flags);

struct taken_write {
    struct io_uring_sqe request;
    int event, result;
    struct taken_write *next;
};

/* A thread has one ring at a time. */
static __thread struct {
    int fd;
    struct io_uring_params layout;
    char *queues;
    struct io_uring_sqe *requests;
    struct taken_write *taken;
} ring;

#define RING_WORD(offset) (*(volatile unsigned *)(ring.queues + ring.layout.offset))

static void *run_taken_write(void *argument) {
    struct taken_write *write = argument;
    struct io_uring_sqe *request = &write->request;
    pthread_setname_np(pthread_self(), "ring");
    long result = ring_write(request->fd, (void *)request->addr, request->len, request->off, request->rw_flags);
    write->result = result < 0 ? -errno : result;
    eventfd_write(write->event, 1);
    return NULL;
}

static void take_writes(void) {
    for (unsigned at = RING_WORD(sq_off.head); at != RING_WORD(sq_off.tail); at++) {
        struct io_uring_sqe *request = &ring.requests[at & RING_WORD(sq_off.ring_mask)];
        if (request->opcode == IORING_OP_POLL_ADD || request->opcode == IORING_OP_ASYNC_CANCEL) continue;
        /* The broker has to run on Linux 6.1, which lacks some other requests. */
        if (request->opcode != IORING_OP_WRITE) abort();
        int is_inline = !(request->flags & IOSQE_ASYNC);
        struct taken_write *write = malloc(sizeof *write);
        *write = (struct taken_write){.request = *request, .event = eventfd(0, EFD_CLOEXEC), .next = ring.taken};
        ring.taken = write;
        *request = (struct io_uring_sqe){
            .opcode = IORING_OP_POLL_ADD, .fd = write->event, .poll32_events = POLLIN, .user_data = request->user_data};
        pthread_t thread;
        if (pthread_create(&thread, NULL, run_taken_write, write) != 0) abort();
        /* The kernel may make the submitter of such a write wait for the disk. */
        if (is_inline) pthread_join(thread, NULL);
        else pthread_detach(thread);
    }
}

static void give_results(void) {
    struct io_uring_cqe *completions = (void *)(ring.queues + ring.layout.cq_off.cqes);
    for (unsigned at = RING_WORD(cq_off.head); at != RING_WORD(cq_off.tail); at++) {
        struct io_uring_cqe *completion = &completions[at & RING_WORD(cq_off.ring_mask)];
        struct taken_write **link = &ring.taken, *write;
        while ((write = *link) && write->request.user_data != completion->user_data) link = &write->next;
        if (!write) continue;
        completion->res = write->result;
        *link = write->next;
        close(write->event);
        free(write);
    }
}

static void map_ring(int fd, const struct io_uring_params *layout) {
    size_t queues_bytes = layout->cq_off.cqes + layout->cq_entries * sizeof(struct io_uring_cqe);
    size_t requests_bytes = layout->sq_entries * sizeof(struct io_uring_sqe);
    ring.fd = fd, ring.layout = *layout;
    ring.queues = mmap(NULL, queues_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, IORING_OFF_SQ_RING);
    ring.requests = mmap(NULL, requests_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, IORING_OFF_SQES);
    if (ring.queues == MAP_FAILED || ring.requests == MAP_FAILED) abort();
}

long syscall(long number, ...) {
    static long (*real)(long, ...);
    long with[6];
    va_list rest;
    va_start(rest, number);
    for (int index = 0; index < 6; index++) with[index] = va_arg(rest, long);
    va_end(rest);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    struct io_uring_params *layout = number == SYS_io_uring_setup ? (void *)with[1] : NULL;
    /* Only our own runtime sets this flag. glommio's rings carry no writes to files, and it has no epoll. */
    if (layout && !(layout->flags & IORING_SETUP_CLAMP)) layout = NULL;
    if (layout && !(layout->flags & DEFER_TASKRUN)) return errno = ENOSYS, -1;
    int is_entered = number == SYS_io_uring_enter && ring.queues && ring.fd == (int)with[0];
    if (is_entered) take_writes();
    long result = real(number, with[0], with[1], with[2], with[3], with[4], with[5]);
    int error = errno;
    if (is_entered) give_results();
    if (layout && result >= 0) map_ring(result, layout);
    return errno = error, result;
}
