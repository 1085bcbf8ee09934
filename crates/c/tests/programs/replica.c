/*
 * A test replica in C with its own event loop.
 *
 *   replica CONFIG ID lead COUNT    sends COUNT Prepares to replica 1 - ID, and waits until each is acknowledged
 *   replica CONFIG ID follow        acknowledges Prepares until the peer disconnects
 *
 * The loop also waits on a pipe that another thread signals, which stands in for a server's other work.
 */
#include <errno.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "replink.h"

enum { PREPARE = 6, PREPARE_OK = 7, LARGE = 300000 };

struct body {
    unsigned char *memory;
    size_t len;
    struct replica *owner;
};

struct replica {
    struct ReplinkHandle *handle;
    uint8_t peer;
    bool leads, is_up, is_leaving, has_left;
    /* A leader's Prepares. */
    uint32_t count, sent, acknowledged;
    /* A follower's Prepares. */
    uint32_t received, answered;
    /* The number of bodies sent in place, and of those released again. */
    uint32_t lent, released;
    uint32_t full;
};

static void check(enum ReplinkStatus status, const char *what) {
    if (status != REPLINK_STATUS_OK) {
        fprintf(stderr, "%s: %s: %s\n", what, replink_status_name(status), replink_last_error());
        exit(1);
    }
}

static void require(bool holds, const char *what) {
    if (!holds) {
        fprintf(stderr, "check failed: %s\n", what);
        exit(1);
    }
}

static void release(void *user) {
    struct body *body = user;
    body->owner->released++;
    free(body->memory);
    free(body);
}

/* Every third body is large, and sent in place. */
static enum ReplinkStatus send_prepare(struct replica *replica, uint32_t view) {
    size_t len = view % 3 == 0 ? LARGE : view % 1000;
    struct ReplinkHeader header;
    check(replink_header_init(replica->handle, &header, PREPARE, len), "header");
    replink_header_set_view(&header, view);
    require(replink_header_size(&header) == 256 + len, "the header holds the frame size");
    if (len != LARGE) {
        unsigned char small[1000];
        memset(small, (int)view, sizeof small);
        return replink_queue(replica->handle, replica->peer, 0, &header, small, len, NULL, NULL);
    }
    struct body *body = malloc(sizeof *body);
    require(body != NULL, "malloc succeeds");
    *body = (struct body){ malloc(len), len, replica };
    require(body->memory != NULL, "malloc succeeds");
    memset(body->memory, (int)view, len);
    enum ReplinkStatus status =
        replink_queue(replica->handle, replica->peer, 0, &header, body->memory, len, release, body);
    if (status == REPLINK_STATUS_OK) {
        replica->lent++;
    } else {
        /* The frame was refused, so we still own the body. */
        require(body->memory[len - 1] == (unsigned char)view, "a refused body is not released");
        free(body->memory);
        free(body);
    }
    return status;
}

static void send_more(struct replica *replica) {
    while (replica->leads && replica->is_up && replica->sent < replica->count) {
        enum ReplinkStatus status = send_prepare(replica, replica->sent);
        if (status == REPLINK_STATUS_BACKPRESSURE) {
            replica->full++;
            return; /* resume on DRAINED */
        }
        check(status, "queue");
        replica->sent++;
    }
}

/* One poll can deliver more Prepares than the send queue holds answers. */
static void answer_more(struct replica *replica) {
    while (replica->answered < replica->received) {
        struct ReplinkHeader header;
        check(replink_header_init(replica->handle, &header, PREPARE_OK, 0), "header");
        replink_header_set_view(&header, replica->answered);
        enum ReplinkStatus status = replink_queue(replica->handle, replica->peer, 0, &header, NULL, 0, NULL, NULL);
        if (status == REPLINK_STATUS_BACKPRESSURE) {
            replica->full++;
            return; /* resume on DRAINED */
        }
        check(status, "acknowledge");
        replica->answered++;
    }
}

static int on_event(void *user, const struct ReplinkEvent *event) {
    struct replica *replica = user;
    switch (event->kind) {
    case REPLINK_EVENT_KIND_UP:
        require(event->sealed && event->forward_secret && event->authenticated, "the link is fully protected");
        require(replink_link_is_post_quantum(replica->handle, event->link), "the link has ML-KEM");
        require(!replink_link_is_post_quantum(replica->handle, UINT64_MAX), "an unknown link has none");
        require(event->peer == replica->peer && event->address != NULL, "the event names the peer");
        replica->is_up = true;
        send_more(replica);
        break;
    case REPLINK_EVENT_KIND_DRAINED:
        send_more(replica);
        answer_more(replica);
        break;
    case REPLINK_EVENT_KIND_FRAME:
        if (event->header->command == PREPARE_OK) {
            require(replink_header_view(event->header) == replica->acknowledged, "acknowledgements arrive in order");
            replica->acknowledged++;
        } else {
            require(event->header->command == PREPARE, "the frame is a Prepare");
            uint32_t view = replink_header_view(event->header);
            require(view == replica->received, "Prepares arrive in order");
            size_t len = view % 3 == 0 ? LARGE : view % 1000;
            require(event->body_len == len && replink_header_size(event->header) == 256 + len, "the frame has the expected size");
            require(len == 0 || event->body[len - 1] == (unsigned char)view, "the body is intact");
            replica->received++;
            answer_more(replica);
        }
        break;
    case REPLINK_EVENT_KIND_DOWN:
        printf("down %s: %s\n", event->reason, event->explanation);
        replica->has_left = strcmp(event->reason, "goodbye_shutdown") == 0;
        replica->is_up = false;
        break;
    default:
        break;
    }
    return 0;
}

static void on_line(void *user, enum ReplinkLogLevel level, const char *target, const char *message) {
    require(user == NULL && target != NULL, "the log callback gets its arguments");
    if (level <= REPLINK_LOG_LEVEL_INFO) {
        fprintf(stderr, "log %d %s: %s\n", (int)level, target, message);
    }
}

static void count_link(void *user, const struct ReplinkLink *link) {
    require(link->sealed && link->authenticated, "every link is sealed");
    ++*(int *)user;
}

/* Signals the pipe five times, as a server's clients would. */
static void *signal_pipe(void *user) {
    char one = 1;
    for (int signals = 0; signals < 5; signals++) {
        usleep(1000);
        if (write(*(int *)user, &one, sizeof one) != sizeof one) {
            return NULL;
        }
    }
    return NULL;
}

int main(int argc, char **argv) {
    if (argc < 4) {
        fprintf(stderr, "usage: replica CONFIG ID lead COUNT | replica CONFIG ID follow\n");
        return 2;
    }
    int id = atoi(argv[2]);
    struct replica replica = { .peer = (uint8_t)(1 - id), .leads = strcmp(argv[3], "lead") == 0 };
    replica.count = argc > 4 ? (uint32_t)atoi(argv[4]) : 0;

    struct ReplinkConfig *config = NULL;
    struct ReplinkNode *node = NULL;
    struct ReplinkShard *shard = NULL;
    char address[64];
    check(replink_set_log(REPLINK_LOG_LEVEL_INFO, on_line, NULL), "log");
    check(replink_config_load(argv[1], &config), "configuration");
    check(replink_node_bind(config, id, &node), "bind");
    check(replink_node_address(node, address, sizeof address), "address");
    replink_config_free(config);
    check(replink_node_start(node, 1, &shard), "start");
    replica.handle = replink_shard_handle(shard);
    require(replink_replica(replica.handle) == id, "the node has the requested id");
    printf("listening %s\n", address);
    fflush(stdout);

    int wakeup_pipe[2];
    require(pipe(wakeup_pipe) == 0, "the pipe opens");
    pthread_t thread;
    require(pthread_create(&thread, NULL, signal_pipe, &wakeup_pipe[1]) == 0, "the thread starts");

    uint64_t signals = 0;
    while (!replink_shard_is_stopped(shard)) {
        struct pollfd watched[] = {
            { .fd = replink_shard_fd(shard), .events = POLLIN },
            { .fd = wakeup_pipe[0], .events = POLLIN },
        };
        require(poll(watched, 2, replink_shard_timeout(shard)) >= 0 || errno == EINTR, "poll succeeds");
        require(!(watched[0].revents & POLLNVAL), "poll accepts the shard");
        char byte;
        if ((watched[1].revents & POLLIN) && read(wakeup_pipe[0], &byte, 1) == 1) {
            signals++;
        }
        check(replink_shard_poll(shard, 0, on_event, &replica), "poll");
        bool is_done = replica.leads ? replica.acknowledged == replica.count && signals == 5 : replica.has_left;
        if (is_done && !replica.is_leaving) {
            struct ReplinkStats stats;
            int links = 0;
            check(replink_stats(replica.handle, &stats), "stats");
            check(replink_links(replica.handle, count_link, &links), "links");
            require(stats.links == (uint64_t)links && stats.sealed_links == stats.links, "the counts agree");
            require(stats.received_frames >= replica.acknowledged + replica.answered, "frames are counted");
            check(replink_shutdown(replica.handle), "shutdown");
            replica.is_leaving = true;
        }
    }
    require(replink_is_stopped(replica.handle), "the node has stopped");
    pthread_join(thread, NULL);
    check(replink_shard_free(shard), "free");
    require(replica.lent == replica.released, "every borrowed body was released");
    require(!replica.leads || replica.lent == (replica.count + 2) / 3, "large bodies were sent in place");
    /* The handle outlives the node and reports that there is no link. */
    struct ReplinkHeader header;
    check(replink_header_init(replica.handle, &header, PREPARE, 0), "header");
    enum ReplinkStatus gone = replink_queue(replica.handle, replica.peer, 0, &header, NULL, 0, NULL, NULL);
    require(gone == REPLINK_STATUS_NOT_CONNECTED && replink_last_error()[0] != '\0', "a stopped node refuses frames");
    replink_handle_free(replica.handle);
    close(wakeup_pipe[0]);
    close(wakeup_pipe[1]);
    printf("done: %u acknowledged, %u answered, %u lent, %u times full\n", replica.acknowledged, replica.answered,
           replica.lent, replica.full);
    return 0;
}
