/*
 * A complete replica in C. It copies its standard input to the standard output of its followers.
 *
 *   replica CONFIG ID METRICS_ADDRESS [FOLLOWER...]
 *
 *   replica cluster.toml 1 127.0.0.1:9401 > copy
 *   replica cluster.toml 0 127.0.0.1:9400 1 < original
 *
 * A replica with followers is a leader. Each read of its input is an entry, which has a number. The leader keeps an entry
 * until every follower has acknowledged it, and exits after the last one. A follower writes the entries on a second
 * thread, the writer, and pauses the leader's lane while the writer is behind. It runs until SIGTERM or SIGINT.
 *
 * A real server would recover the entries' numbers from its disk. This one begins at 0, so restart all replicas together.
 * A replica exits with an error if a peer restarts after they have exchanged entries.
 */
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>
#ifdef __linux__
#include <sys/prctl.h>
#endif

#include "replink.h"

/* The commands. The `view` of an ENTRY is its number. That of an ACKNOWLEDGEMENT covers the earlier entries too. */
enum { ENTRY = 6, ACKNOWLEDGEMENT = 7 };

enum {
    REPLICAS_MAX = 256,
    ENTRY_BYTES_MAX = 64 * 1024,
    /* The leader stops reading while a follower has not acknowledged this many entries. */
    WINDOW = 1024,
    /* A follower pauses the lane once its inbox has this size. */
    INBOX_BYTES_MAX = 1024 * 1024,
    /* The longest wait of the main loop, which also feeds systemd's watchdog. */
    WAIT_MILLISECONDS_MAX = 1000,
};

static struct ReplinkHandle *handle;

static struct peer {
    /* The lane has refused a frame, so sending waits for the next DRAINED or UP. */
    bool is_blocked;
    bool is_follower;
    /* Identifies the peer's process. */
    uint64_t incarnation;
    /* How many of our entries we have queued for the peer, and how many it has acknowledged. */
    uint32_t sent, acknowledged;
    /* How many of the peer's entries we have taken, and how many our last acknowledgement has covered. */
    uint32_t taken, answered;
    /* How many of them the writer has finished. */
    _Atomic uint32_t written;
} peers[REPLICAS_MAX];

static void check(enum ReplinkStatus status) {
    if (status != REPLINK_STATUS_OK) {
        fprintf(stderr, "%s: %s\n", replink_status_name(status), replink_last_error());
        exit(1);
    }
}

/* For calls that report their error in errno. */
static void check_system(bool has_succeeded, const char *what) {
    if (!has_succeeded) {
        perror(what);
        exit(1);
    }
}

/* Returns false if the lane cannot take the frame now. */
static bool queue(uint8_t id, uint8_t command, uint32_t view, const uint8_t *body, size_t len) {
    if (peers[id].is_blocked) {
        return false;
    }
    struct ReplinkHeader header;
    check(replink_header_init(handle, &header, command, len));
    replink_header_set_view(&header, view);
    enum ReplinkStatus status = replink_queue(handle, id, 0, &header, body, len, NULL, NULL);
    if (status == REPLINK_STATUS_BACKPRESSURE || status == REPLINK_STATUS_NOT_CONNECTED) {
        peers[id].is_blocked = true;
        return false;
    }
    check(status);
    return true;
}

/* The leader. */

static struct {
    /* Entry N is at N % WINDOW. */
    struct {
        size_t len;
        uint8_t bytes[ENTRY_BYTES_MAX];
    } entries[WINDOW];
    uint32_t count;
    bool has_ended;
} input;

/* Returns how many entries the slowest follower has not acknowledged. */
static uint32_t unacknowledged(void) {
    uint32_t most = 0;
    for (int id = 0; id < REPLICAS_MAX; id++) {
        if (peers[id].is_follower && input.count - peers[id].acknowledged > most) {
            most = input.count - peers[id].acknowledged;
        }
    }
    return most;
}

static void read_entry(void) {
    if (input.count == UINT32_MAX) {
        fprintf(stderr, "the input has more entries than a view can number\n");
        exit(1);
    }
    ssize_t len = read(STDIN_FILENO, input.entries[input.count % WINDOW].bytes, ENTRY_BYTES_MAX);
    check_system(len >= 0, "read");
    if (len == 0) {
        input.has_ended = true;
    } else {
        input.entries[input.count++ % WINDOW].len = (size_t)len;
    }
}

static void send_entries(uint8_t id) {
    struct peer *peer = &peers[id];
    for (; peer->is_follower && peer->sent < input.count; peer->sent++) {
        uint32_t slot = peer->sent % WINDOW;
        if (!queue(id, ENTRY, peer->sent, input.entries[slot].bytes, input.entries[slot].len)) {
            return;
        }
    }
}

static void on_acknowledgement(const struct ReplinkEvent *event) {
    struct peer *peer = &peers[event->peer];
    uint32_t number = replink_header_view(event->header);
    if (number >= input.count) {
        /* No such entry exists. Both ends get a DOWN, and resend on the next link. */
        check(replink_end_link(handle, event->link));
    } else if (number >= peer->acknowledged) {
        peer->acknowledged = number + 1;
        /* During a resend, the follower may already have more than we have sent again. */
        if (peer->sent < peer->acknowledged) {
            peer->sent = peer->acknowledged;
        }
    }
}

/* The follower. */

struct entry {
    struct entry *next;
    uint8_t leader;
    /* Null unless this entry has filled the inbox. The lane then resumes when the writer gets here. */
    struct ReplinkPause *pause;
    size_t len;
    uint8_t body[];
};

/* The entries that wait for the writer. The list has no limit of its own, so the shard never blocks on it. */
static struct {
    pthread_mutex_t lock;
    pthread_cond_t changed;
    struct entry *first, **end;
    size_t bytes;
    bool is_closed;
} inbox = { .lock = PTHREAD_MUTEX_INITIALIZER, .changed = PTHREAD_COND_INITIALIZER, .end = &inbox.first };

static void pass_to_writer(const struct ReplinkEvent *event) {
    /* The event's body is valid only until the callback returns. */
    struct entry *entry = malloc(sizeof *entry + event->body_len);
    check_system(entry != NULL, "malloc");
    *entry = (struct entry){ .leader = event->peer, .len = event->body_len };
    memcpy(entry->body, event->body, entry->len);

    pthread_mutex_lock(&inbox.lock);
    inbox.bytes += sizeof *entry + entry->len;
    if (inbox.bytes >= INBOX_BYTES_MAX) {
        check(replink_pause(handle, event->peer, event->lane, &entry->pause));
    }
    *inbox.end = entry;
    inbox.end = &entry->next;
    pthread_cond_signal(&inbox.changed);
    pthread_mutex_unlock(&inbox.lock);
}

/* Waits for the next entry. Returns null once the inbox is closed and empty. */
static struct entry *next_entry(void) {
    pthread_mutex_lock(&inbox.lock);
    while (inbox.first == NULL && !inbox.is_closed) {
        pthread_cond_wait(&inbox.changed, &inbox.lock);
    }
    struct entry *entry = inbox.first;
    if (entry != NULL) {
        inbox.bytes -= sizeof *entry + entry->len;
        inbox.first = entry->next;
        if (inbox.first == NULL) {
            inbox.end = &inbox.first;
        }
    }
    pthread_mutex_unlock(&inbox.lock);
    return entry;
}

static void close_inbox(void) {
    pthread_mutex_lock(&inbox.lock);
    inbox.is_closed = true;
    pthread_cond_signal(&inbox.changed);
    pthread_mutex_unlock(&inbox.lock);
}

static void *run_writer(void *unused) {
    (void)unused;
    for (struct entry *entry; (entry = next_entry()) != NULL; free(entry)) {
        replink_pause_free(entry->pause);
        check_system(fwrite(entry->body, 1, entry->len, stdout) == entry->len && fflush(stdout) == 0, "write");
        peers[entry->leader].written++;
        check(replink_wake(handle)); /* The main loop sends the acknowledgement. */
    }
    return NULL;
}

static void on_entry(const struct ReplinkEvent *event) {
    struct peer *peer = &peers[event->peer];
    if (replink_header_view(event->header) == peer->taken) {
        peer->taken++;
        pass_to_writer(event);
    } else {
        /* A duplicate or a gap follows a lost link, which may also have lost our acknowledgement. Repeat it. */
        peer->answered = 0;
    }
}

static void send_acknowledgement(uint8_t id) {
    struct peer *peer = &peers[id];
    uint32_t written = peer->written;
    if (peer->answered < written && queue(id, ACKNOWLEDGEMENT, written - 1, NULL, 0)) {
        peer->answered = written;
    }
}

/* The process. */

/* A core dump would contain the cluster's key. */
static void disable_core_dumps(void) {
#ifdef __linux__
    check_system(prctl(PR_SET_DUMPABLE, 0) == 0, "prctl");
#else
    check_system(setrlimit(RLIMIT_CORE, &(struct rlimit){ 0, 0 }) == 0, "setrlimit");
#endif
}

/* Does what sd_notify does, without libsystemd. Outside a unit with Type=notify, that is nothing. */
static void notify_systemd(const char *state) {
    const char *path = getenv("NOTIFY_SOCKET");
    struct sockaddr_un address = { .sun_family = AF_UNIX };
    if (path == NULL || strlen(path) >= sizeof address.sun_path) {
        return;
    }
    strcpy(address.sun_path, path);
    if (path[0] == '@') {
        address.sun_path[0] = '\0'; /* Linux's abstract namespace. */
    }
    socklen_t len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + strlen(path));
    int sender = socket(AF_UNIX, SOCK_DGRAM, 0);
    if (sender < 0 || sendto(sender, state, strlen(state), MSG_DONTWAIT, (struct sockaddr *)&address, len) < 0) {
        perror("NOTIFY_SOCKET");
    }
    if (sender >= 0) {
        close(sender);
    }
}

static void feed_watchdog(void) {
    static time_t fed_at;
    if (fed_at != time(NULL)) {
        fed_at = time(NULL);
        notify_systemd("WATCHDOG=1");
    }
}

/* A signal handler may call no function of replink, so it wakes the main loop through this pipe. */
static int stop_pipe[2];

static void on_stop_signal(int signal) {
    int saved_errno = errno;
    ssize_t written = write(stop_pipe[1], &signal, 1);
    (void)written; /* A full pipe wakes the loop too. */
    errno = saved_errno;
}

static void catch_stop_signals(void) {
    check_system(pipe(stop_pipe) == 0 && fcntl(stop_pipe[1], F_SETFL, O_NONBLOCK) == 0, "pipe");
    /* A second signal ends the process at once. */
    struct sigaction action = { .sa_handler = on_stop_signal, .sa_flags = SA_RESTART | SA_RESETHAND };
    check_system(sigaction(SIGTERM, &action, NULL) == 0 && sigaction(SIGINT, &action, NULL) == 0, "sigaction");
}

static void on_log(void *user, enum ReplinkLogLevel level, const char *target, const char *message) {
    (void)user;
    fprintf(stderr, "%s %s: %s\n", level <= REPLINK_LOG_LEVEL_WARN ? "WARN" : "INFO", target, message);
}

/* A new process counts from 0 again. Its entries would pass for duplicates, or it would never get the earlier ones. */
static void check_incarnation(const struct ReplinkEvent *event) {
    struct peer *peer = &peers[event->peer];
    if (event->incarnation != peer->incarnation && (peer->taken > 0 || peer->acknowledged > 0)) {
        fprintf(stderr, "replica %d has restarted and lost its count of entries; restart all replicas\n", event->peer);
        exit(1);
    }
    peer->incarnation = event->incarnation;
}

static int on_event(void *user, const struct ReplinkEvent *event) {
    (void)user;
    struct peer *peer = &peers[event->peer];
    switch (event->kind) {
    case REPLINK_EVENT_KIND_FRAME:
        /* Any other command is skipped, because a newer release of this program may send it. */
        if (event->header->command == ENTRY) {
            on_entry(event);
        } else if (event->header->command == ACKNOWLEDGEMENT) {
            on_acknowledgement(event);
        }
        break;
    case REPLINK_EVENT_KIND_DOWN:
        /* Try the resend at once, because the next link may already have had its UP. */
        peer->sent = peer->acknowledged;
        peer->is_blocked = false;
        break;
    case REPLINK_EVENT_KIND_UP:
        check_incarnation(event);
        peer->is_blocked = false;
        break;
    case REPLINK_EVENT_KIND_DRAINED:
        peer->is_blocked = false;
        break;
    default:
        break;
    }
    return 0;
}

static void run(struct ReplinkShard *shard, bool is_leader) {
    bool is_stopping = false;
    while (!replink_shard_is_stopped(shard)) {
        bool wants_input = is_leader && !is_stopping && !input.has_ended && unacknowledged() < WINDOW;
        struct pollfd watched[] = {
            { .fd = replink_shard_fd(shard), .events = POLLIN },
            { .fd = wants_input ? STDIN_FILENO : -1, .events = POLLIN },
            { .fd = is_stopping ? -1 : stop_pipe[0], .events = POLLIN },
        };
        int wait = replink_shard_timeout(shard);
        if (wait < 0 || wait > WAIT_MILLISECONDS_MAX) {
            wait = WAIT_MILLISECONDS_MAX;
        }
        check_system(poll(watched, 3, wait) >= 0 || errno == EINTR, "poll");
        check(replink_shard_poll(shard, 0, on_event, NULL));
        if (watched[1].revents != 0) {
            read_entry();
        }
        for (int id = 0; id < REPLICAS_MAX; id++) {
            send_entries((uint8_t)id);
            send_acknowledgement((uint8_t)id);
        }
        bool is_done = watched[2].revents != 0 || (input.has_ended && unacknowledged() == 0);
        if (is_done && !is_stopping) {
            is_stopping = true;
            notify_systemd("STOPPING=1");
            /* A stalled writer may still hold a pause. The entries behind it are lost, but none was acknowledged. */
            check(replink_shutdown(handle));
        }
        feed_watchdog();
    }
}

static uint8_t parse_id(const char *text) {
    char *end;
    long id = strtol(text, &end, 10);
    if (end == text || *end != '\0' || id < 0 || id >= REPLICAS_MAX) {
        fprintf(stderr, "\"%s\" is no replica id; pass a number from 0 to 255\n", text);
        exit(2);
    }
    return (uint8_t)id;
}

int main(int argc, char **argv) {
    if (argc < 4) {
        fprintf(stderr, "usage: replica CONFIG ID METRICS_ADDRESS [FOLLOWER...]\n");
        return 2;
    }
    for (int at = 4; at < argc; at++) {
        peers[parse_id(argv[at])].is_follower = true;
    }
    disable_core_dumps();
    catch_stop_signals();
    check(replink_set_log(REPLINK_LOG_LEVEL_INFO, on_log, NULL));

    struct ReplinkConfig *config;
    struct ReplinkNode *node;
    struct ReplinkShard *shard;
    struct ReplinkOps *ops;
    check(replink_config_load(argv[1], &config));
    check(replink_node_bind(config, parse_id(argv[2]), &node));
    replink_config_free(config);
    check(replink_node_start(node, 1, &shard));
    handle = replink_shard_handle(shard);
    /* This program has no other use for SIGHUP, which `systemctl reload` sends. */
    check(replink_ops_start(handle, argv[3], argv[1], true, &ops));
    pthread_t writer;
    errno = pthread_create(&writer, NULL, run_writer, NULL);
    check_system(errno == 0, "pthread_create");
    notify_systemd("READY=1");

    run(shard, argc > 4);

    close_inbox();
    pthread_join(writer, NULL);
    replink_ops_free(ops);
    replink_handle_free(handle);
    check(replink_shard_free(shard));
    return unacknowledged() == 0 ? 0 : 1;
}
