/*
 * Checks that sizes from the caller are refused before anything is read or allocated for them, and that
 * calls from a forked child are refused.
 *
 *   limits CONFIG CASE
 *
 * Oversized inputs point to unreadable memory, so the process crashes if the library touches them.
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "replink.h"

#define MIB ((size_t)1 << 20)
#define EXPECT(call, status) expect(call, REPLINK_STATUS_##status, __LINE__)

enum { PREPARE = 6 };

static const char *config_path;
static struct ReplinkConfig *config;
static struct ReplinkShard *shards[2];
static struct ReplinkHandle *handle;
static int ups, drains, frames_received, reloads;

static void expect(enum ReplinkStatus found, enum ReplinkStatus wanted, int line) {
    if (found != wanted) {
        fprintf(stderr, "line %d: %s instead of %s: %s\n", line, replink_status_name(found),
                replink_status_name(wanted), replink_last_error());
        exit(1);
    }
}

static void *map(size_t len, int protection) {
    void *memory = mmap(NULL, len, protection, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (memory == MAP_FAILED) {
        perror("mmap");
        exit(1);
    }
    return memory;
}

/* Lets the process map at most `spare` more bytes. */
static void limit_memory(size_t spare) {
    unsigned long pages = 0;
    FILE *statm = fopen("/proc/self/statm", "r");
    if (statm == NULL || fscanf(statm, "%lu", &pages) != 1) {
        perror("statm");
        exit(1);
    }
    fclose(statm);
    rlim_t limit = pages * (rlim_t)sysconf(_SC_PAGESIZE) + spare;
    if (setrlimit(RLIMIT_AS, &(struct rlimit){ limit, limit }) != 0) {
        perror("setrlimit");
        exit(1);
    }
}

static int on_event(void *user, const struct ReplinkEvent *event) {
    (void)user;
    ups += event->kind == REPLINK_EVENT_KIND_UP;
    frames_received += event->kind == REPLINK_EVENT_KIND_FRAME;
    reloads += event->kind == REPLINK_EVENT_KIND_RELOADED;
    drains += event->kind == REPLINK_EVENT_KIND_DRAINED;
    return 0;
}

static void poll_until(const int *counter, int count) {
    while (*counter < count) {
        EXPECT(replink_shard_poll(shards[0], 1, on_event, NULL), OK);
        EXPECT(replink_shard_poll(shards[1], 1, on_event, NULL), OK);
    }
}

/* Starts both replicas. They connect only once they are polled. */
static void start(void) {
    for (int id = 0; id < 2; id++) {
        struct ReplinkNode *node;
        EXPECT(replink_node_bind(config, id, &node), OK);
        EXPECT(replink_node_start(node, 1, &shards[id]), OK);
    }
    handle = replink_shard_handle(shards[0]);
}

/* Offers a body of `len` bytes under a header for `announced` bytes. Both ways to send must agree. */
static enum ReplinkStatus offer(const void *body, size_t len, size_t announced) {
    struct ReplinkHeader header;
    EXPECT(replink_header_init(handle, &header, PREPARE, announced), OK);
    enum ReplinkStatus status = replink_queue(handle, 1, 0, &header, body, len, NULL, NULL);
    expect(replink_send(handle, 1, 0, &header, body, len, NULL, NULL), status, __LINE__);
    return status;
}

static void no_link(void) {
    start();
    EXPECT(offer(map(MIB, PROT_NONE), MIB, MIB), NOT_CONNECTED);
}

static void large_body(void) {
    start();
    poll_until(&ups, 2);
    void *body = map(1024 * MIB, PROT_NONE);
    EXPECT(offer(body, 1024 * MIB, 1024 * MIB), REFUSED);
    EXPECT(offer(body, MIB, 10), REFUSED);
    EXPECT(offer(body, SIZE_MAX / 2, 10), REFUSED);
    EXPECT(offer(body, SIZE_MAX, 10), INVALID_ARGUMENT);
}

/* The first refusal comes from the check before the copy, and must still lead to DRAINED. */
static void full_queue(void) {
    start();
    poll_until(&ups, 2);
    struct ReplinkHeader header;
    EXPECT(replink_header_init(handle, &header, PREPARE, 0), OK);
    for (int frames = 0; frames < 16; frames++) { /* send_queue_frames */
        EXPECT(replink_queue(handle, 1, 0, &header, NULL, 0, NULL, NULL), OK);
    }
    EXPECT(offer(map(MIB, PROT_NONE), MIB, MIB), BACKPRESSURE);
    poll_until(&drains, 1);
}

static void no_memory(void) {
    start();
    poll_until(&ups, 2);
    size_t len = 64 * MIB - sizeof(struct ReplinkHeader); /* the largest valid body */
    void *body = map(len, PROT_READ);
    limit_memory(16 * MIB);
    EXPECT(offer(body, len, len), SYSTEM);
    EXPECT(offer(body, 100000, 100000), OK);
}

static void wait_for(pid_t child) {
    int status;
    if (waitpid(child, &status, 0) != child || status != 0) {
        fprintf(stderr, "the child has failed\n");
        exit(1);
    }
}

/* A record from the child would take the number of the parent's next one, and break the link. */
static void forked_child(void) {
    start();
    poll_until(&ups, 2);
    struct ReplinkPause *pause;
    EXPECT(replink_pause(handle, 1, 0, &pause), OK);
    pid_t child = fork();
    if (child == 0) {
        replink_pause_free(pause);
        EXPECT(replink_pause(handle, 1, 0, &pause), DEAD);
        EXPECT(replink_end_link(handle, 1), DEAD);
        EXPECT(offer("child", 5, 5), DEAD);
        EXPECT(replink_shard_poll(shards[0], 0, on_event, NULL), DEAD);
        EXPECT(replink_reload(handle, config), DEAD);
        EXPECT(replink_wake(handle), DEAD);
        EXPECT(replink_shutdown(handle), DEAD);
        EXPECT(replink_shard_free(shards[0]), DEAD);
        bool is_stopped = replink_is_stopped(handle) && replink_shard_is_stopped(shards[1]);
        replink_handle_free(handle);
        exit(!is_stopped);
    }
    wait_for(child);
    EXPECT(offer("parent", 6, 6), OK);
    poll_until(&frames_received, 2);
}

/* The child shares the socket through which SIGHUP wakes the parent's reloader. */
static void forked_ops(void) {
    start();
    struct ReplinkOps *ops;
    EXPECT(replink_ops_start(handle, "127.0.0.1:0", config_path, true, &ops), OK);
    poll_until(&reloads, 1);
    pid_t child = fork();
    if (child == 0) {
        replink_ops_free(ops);
        EXPECT(replink_ops_start(handle, NULL, NULL, false, &ops), DEAD);
        /* Every number that the child has inherited now belongs to a socket of its own. */
        int own[2];
        char byte;
        if (socketpair(AF_UNIX, SOCK_STREAM, 0, own) != 0) {
            exit(1);
        }
        for (int fd = 3; fd < 128; fd++) {
            if (fd != own[1]) {
                dup2(own[0], fd);
            }
        }
        raise(SIGHUP);
        exit(recv(own[1], &byte, 1, MSG_DONTWAIT) == 1);
    }
    wait_for(child);
    /* The file is new, so the reloader may load it once more by itself. */
    for (int signals = 0; signals < 2; signals++) {
        raise(SIGHUP);
        poll_until(&reloads, reloads + 1);
    }
    replink_ops_free(ops);
}

static void large_text(void) {
    struct ReplinkConfig *parsed;
    EXPECT(replink_config_parse(map(2 * MIB, PROT_NONE), 2 * MIB, "cluster.toml", &parsed), CONFIG);
}

static void long_path(void) {
    char *path = map(32 * MIB, PROT_READ | PROT_WRITE);
    memset(path, 'a', 32 * MIB - 1);
    limit_memory(16 * MIB);
    struct ReplinkConfig *loaded;
    EXPECT(replink_config_load(path, &loaded), CONFIG);
    EXPECT(replink_config_parse((const uint8_t *)"x", 1, path, &loaded), CONFIG);
}

static void many_shards(void) {
    static struct ReplinkShard *all[65535];
    limit_memory(16 * MIB);
    /* Lowers the count until it fits. No count on the way may abort the process. */
    for (size_t count = 65535; count > 0; count = count * 9 / 10) {
        struct ReplinkNode *node;
        EXPECT(replink_node_bind(config, 0, &node), OK);
        enum ReplinkStatus status = replink_node_start(node, count, all);
        if (status == REPLINK_STATUS_OK) {
            return;
        }
        EXPECT(status, SYSTEM);
    }
    fprintf(stderr, "not even one shard started\n");
    exit(1);
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        void (*run)(void);
    } cases[] = {
        { "no_link", no_link },       { "large_body", large_body }, { "full_queue", full_queue },
        { "no_memory", no_memory },   { "large_text", large_text }, { "long_path", long_path },
        { "many_shards", many_shards }, { "forked_child", forked_child }, { "forked_ops", forked_ops },
    };
    for (size_t i = 0; argc == 3 && i < sizeof cases / sizeof *cases; i++) {
        if (strcmp(argv[2], cases[i].name) == 0) {
            config_path = argv[1];
            EXPECT(replink_config_load(config_path, &config), OK);
            cases[i].run();
            return 0;
        }
    }
    fprintf(stderr, "usage: limits CONFIG CASE\n");
    return 2;
}
