/* The load in a guest. Each of six writers has a durable queue of its own, and two of them also read theirs.
 *
 *   client load NAME COUNT   pushes up to COUNT messages each. For each acknowledged push, the writer's letter goes to qemu's
 *                            debug port, which no power cut affects. A failure sends '!'
 *   client audit NAME        prints how many messages each queue has, if they are whole and in order
 *   client ephemeral NAME    pushes and pops an ephemeral message, and asks /livez
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/io.h>
#include <sys/wait.h>
#include <unistd.h>

enum { WRITERS = 6, HTTP_PORT = 6632, DEBUG_PORT = 0xe9 };

/* The sizes take different ways to the disk. */
static const struct {
    int bytes, pause_ms;
    bool reads, is_cached;
} writers[WRITERS] = {
    {.bytes = 60},
    {.bytes = 60},
    {.bytes = 3000, .reads = true},
    {.bytes = 60000, .pause_ms = 100, .reads = true},
    {.bytes = 400000, .pause_ms = 1000},
    {.bytes = 2000, .pause_ms = 3000, .is_cached = true},
};

static const char *name;
static char body[1 << 20], response[8 << 20];

static void require(bool holds, const char *what) {
    if (holds) return;
    fprintf(stderr, "client ERROR: %s: %.200s\n", what, response);
    if (ioperm(DEBUG_PORT, 1, 1) == 0) outb('!', DEBUG_PORT);
    exit(1);
}

/* Returns the status, and leaves the body in `response`. */
static int call(const char *method, const char *target, const char *content) {
    static FILE *connection;
    static char request[2 << 20];
    if (!connection) {
        struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons(HTTP_PORT), .sin_addr = {htonl(INADDR_LOOPBACK)}};
        connection = fdopen(socket(AF_INET, SOCK_STREAM, 0), "r");
        require(connect(fileno(connection), (struct sockaddr *)&to, sizeof to) == 0, "connect");
    }
    int size = sprintf(request, "%s %s HTTP/1.1\r\nhost: localhost\r\ncontent-length: %zu\r\n\r\n%s", method, target,
                       strlen(content), content);
    require(write(fileno(connection), request, size) == size, "send");
    int status = 0;
    size_t length = 0;
    for (char line[1000]; fgets(line, sizeof line, connection) && line[0] != '\r';) {
        sscanf(line, "HTTP/1.1 %d", &status);
        if (strcasestr(line, "content-length:") == line) length = atol(strchr(line, ':') + 1);
    }
    require(length < sizeof response && fread(response, 1, length, connection) == length, "receive");
    response[length] = 0;
    return status;
}

/* On a slow host, and in a long freeze, the store times out. */
static int call_store(const char *method, const char *target, const char *content) {
    int status;
    while ((status = call(method, target, content)) == 503) usleep(200000);
    return status;
}

/* It starts with its only '#', needs no escapes in JSON, and hardly compresses. */
static const char *payload(int writer, int number) {
    static char text[1 << 19];
    unsigned random = number * WRITERS + writer;
    int length = sprintf(text, "#%d-", number);
    while (length < writers[writer].bytes) {
        random = random * 1664525 + 1013904223;
        text[length++] = '(' + (random >> 16) % 52;
    }
    text[length] = 0;
    return text;
}

/* Pops and compares all messages from number `next` on, and returns the number after them. */
static int consume(int writer, bool is_audit, int next) {
    char target[200];
    int bytes = writers[writer].bytes;
    snprintf(target, sizeof target, "/api/v1/pop/queue/%s-%d?consumerGroup=%s&subscriptionMode=all&autoAck=true&batch=%d",
             name, writer, is_audit ? "audit" : "live", bytes > 10000 ? 8 : 500);
    for (int status; (status = call_store("GET", target, "")) != 204;) {
        require(status == 200, "pop");
        for (char *at = strchr(response, '#'); at; at = strchr(at + bytes, '#')) {
            /* Under load, a pop that has timed out may have taken messages. */
            if (!is_audit && atoi(at + 1) > next) next = atoi(at + 1);
            require(strncmp(at, payload(writer, next++), bytes) == 0, "a message is damaged or out of order");
        }
    }
    return next;
}

static void produce(int writer, int count) {
    sprintf(body, "{\"queue\":\"%s-%d\",\"options\":{\"writeCaching\":%s}}", name, writer,
            writers[writer].is_cached ? "true" : "false");
    require(call_store("POST", "/api/v1/configure", body) / 100 == 2, "configure");
    for (int number = 0, consumed = 0; number < count; number++) {
        if (number > 0) usleep(1000 * writers[writer].pause_ms);
        sprintf(body, "{\"spool\":false,\"items\":[{\"queue\":\"%s-%d\",\"transactionId\":\"%d\",\"payload\":\"%s\"}]}",
                name, writer, number, payload(writer, number));
        require(call_store("POST", "/api/v1/push", body) == 201, "push");
        outb('a' + writer, DEBUG_PORT);
        if (writers[writer].reads && number % 8 == 7) consumed = consume(writer, false, consumed);
    }
}

static void load(int count) {
    require(ioperm(DEBUG_PORT, 1, 1) == 0, "ioperm");
    for (int writer = 0; writer < WRITERS; writer++) {
        pid_t child = fork();
        require(child >= 0, "fork");
        if (child > 0) continue;
        /* Those that pause push less, so that all end at about the same time. */
        produce(writer, 1 + (count - 1) / (1 + writers[writer].pause_ms / 20));
        exit(0);
    }
    for (int status; wait(&status) > 0;) require(status == 0, "a writer has failed");
}

static void ephemeral(void) {
    sprintf(body, "{\"queue\":\"%s\",\"messages\":[{\"payload\":\"here again\"}]}", name);
    require(call("POST", "/api/v1/ephemeral/push", body) == 201, "ephemeral push");
    char target[200];
    snprintf(target, sizeof target, "/api/v1/ephemeral/pop?queue=%s&autoAck=true", name);
    require(call("GET", target, "") == 200 && strstr(response, "here again"), "ephemeral pop");
    require(call("GET", "/livez", "") == 200, "/livez");
}

int main(int count, char **words) {
    require(count >= 3, "too few arguments");
    name = words[2];
    if (strcmp(words[1], "load") == 0 && count == 4) {
        load(atoi(words[3]));
    } else if (strcmp(words[1], "audit") == 0) {
        for (int writer = 0; writer < WRITERS; writer++) printf("%d\n", consume(writer, true, 0));
    } else {
        require(strcmp(words[1], "ephemeral") == 0, "unknown command");
        ephemeral();
    }
}
