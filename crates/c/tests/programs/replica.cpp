// A test replica in C++ with its own event loop, which polls two shards.
//
//   replica CONFIG ID lead COUNT    sends COUNT Prepares to replica 1 - ID, and waits until each is acknowledged
//   replica CONFIG ID follow        acknowledges Prepares until the peer disconnects
#include <poll.h>

#include <array>
#include <cstdint>
#include <cstdio>
#include <cstdlib>
#include <memory>
#include <stdexcept>
#include <string>
#include <vector>

#include "replink.h"

namespace {

constexpr std::uint8_t prepare = 6;
constexpr std::uint8_t prepare_ok = 7;

void check(ReplinkStatus status, const std::string &what) {
    if (status != REPLINK_STATUS_OK) {
        throw std::runtime_error(what + ": " + replink_status_name(status) + ": " + replink_last_error());
    }
}

void require(bool holds, const char *what) {
    if (!holds) {
        throw std::runtime_error(std::string("check failed: ") + what);
    }
}

struct Deleter {
    void operator()(ReplinkConfig *config) const { replink_config_free(config); }
    void operator()(ReplinkShard *shard) const { replink_shard_free(shard); }
    void operator()(ReplinkHandle *handle) const { replink_handle_free(handle); }
};

template <typename T>
using Owned = std::unique_ptr<T, Deleter>;

// A body that is sent in place and freed by the release callback.
using Memory = std::vector<std::uint8_t>;

std::size_t length_of(std::uint32_t view) { return view % 3 == 0 ? 300000 : view % 1000; }

class Replica {
public:
    Replica(const char *file, int id, bool leads, std::uint32_t count)
        : peer(static_cast<std::uint8_t>(1 - id)), leads(leads), count(count) {
        ReplinkConfig *read = nullptr;
        check(replink_config_load(file, &read), "configuration");
        Owned<ReplinkConfig> config(read);
        ReplinkNode *node = nullptr;
        check(replink_node_bind(config.get(), id, &node), "bind");
        std::array<char, 64> address{};
        check(replink_node_address(node, address.data(), address.size()), "address");
        std::array<ReplinkShard *, 2> started{};
        check(replink_node_start(node, started.size(), started.data()), "start");
        for (ReplinkShard *shard : started) {
            shards.emplace_back(shard);
        }
        handle.reset(replink_shard_handle(started[0]));
        require(replink_replica(handle.get()) == id, "the node has the requested id");
        std::printf("listening %s\n", address.data());
        std::fflush(stdout);
    }

    void run() {
        std::vector<pollfd> watched;
        for (const auto &shard : shards) {
            watched.push_back({replink_shard_fd(shard.get()), POLLIN, 0});
        }
        while (!replink_is_stopped(handle.get())) {
            int wait = -1;
            for (const auto &shard : shards) {
                int timeout = replink_shard_timeout(shard.get());
                wait = timeout >= 0 && (wait < 0 || timeout < wait) ? timeout : wait;
            }
            poll(watched.data(), static_cast<nfds_t>(watched.size()), wait);
            for (const auto &shard : shards) {
                check(replink_shard_poll(shard.get(), 0, &Replica::on_event, this), "poll");
                // An exception must not escape the callback, so it is rethrown here.
                if (!failure.empty()) {
                    throw std::runtime_error(failure);
                }
            }
            if (!is_leaving && (leads ? acknowledged == count : has_left)) {
                check_statistics();
                check(replink_shutdown(handle.get()), "shutdown");
                is_leaving = true;
            }
        }
    }

    void finish() {
        shards.clear();
        require(lent == released, "every borrowed body was released");
        ReplinkHeader header;
        check(replink_header_init(handle.get(), &header, prepare, 0), "header");
        ReplinkStatus gone = replink_queue(handle.get(), peer, 0, &header, nullptr, 0, nullptr, nullptr);
        require(gone == REPLINK_STATUS_NOT_CONNECTED, "the handle outlives the shards, and has no link");
        std::printf("done: %u acknowledged, %u answered, %u lent\n", acknowledged, answered, lent);
    }

private:
    struct Lent {
        Memory memory;
        Replica *owner;
    };

    static int on_event(void *user, const ReplinkEvent *event) {
        auto *replica = static_cast<Replica *>(user);
        try {
            replica->handle_event(*event);
            return 0;
        } catch (const std::exception &error) {
            replica->failure = error.what();
            return 1;
        }
    }

    static void release(void *user) {
        std::unique_ptr<Lent> lent(static_cast<Lent *>(user));
        lent->owner->released++;
    }

    static void count_link(void *user, const ReplinkLink *link) {
        *static_cast<std::uint64_t *>(user) += link->sealed && link->authenticated;
    }

    void check_statistics() {
        ReplinkStats stats;
        std::uint64_t protected_links = 0;
        check(replink_stats(handle.get(), &stats), "stats");
        check(replink_links(handle.get(), &Replica::count_link, &protected_links), "links");
        require(stats.links == protected_links && stats.sealed_links == stats.links, "the counts agree");
        require(stats.received_frames >= (leads ? 1 : received), "frames are counted");
    }

    void handle_event(const ReplinkEvent &event) {
        switch (event.kind) {
        case REPLINK_EVENT_KIND_UP:
            require(event.sealed && event.forward_secret && event.authenticated, "the link is fully protected");
            require(replink_link_is_post_quantum(handle.get(), event.link), "the link has ML-KEM");
            require(!replink_link_is_post_quantum(handle.get(), UINT64_MAX), "an unknown link has none");
            require(event.peer == peer && event.address != nullptr, "the event names the peer");
            is_up = true;
            send_more();
            break;
        case REPLINK_EVENT_KIND_DRAINED:
            send_more();
            answer_more();
            break;
        case REPLINK_EVENT_KIND_FRAME: {
            std::uint32_t view = replink_header_view(event.header);
            if (event.header->command == prepare_ok) {
                // The examples in C let one acknowledgement cover the earlier Prepares.
                require(view >= acknowledged && view < sent, "acknowledgements arrive in order");
                acknowledged = view + 1;
                break;
            }
            require(view == received, "Prepares arrive in order");
            require(event.body_len == length_of(view), "the frame has the expected size");
            Memory expected(event.body_len, static_cast<std::uint8_t>(view));
            require(expected == Memory(event.body, event.body + event.body_len), "the body is intact");
            received++;
            answer_more();
            break;
        }
        case REPLINK_EVENT_KIND_DOWN:
            has_left = std::string(event.reason) == "goodbye_shutdown";
            is_up = false;
            break;
        default:
            break;
        }
    }

    void send_more() {
        while (leads && is_up && sent < count) {
            auto body = std::make_unique<Lent>(Lent{Memory(length_of(sent), static_cast<std::uint8_t>(sent)), this});
            ReplinkHeader header;
            check(replink_header_init(handle.get(), &header, prepare, body->memory.size()), "header");
            replink_header_set_view(&header, sent);
            ReplinkStatus status = replink_queue(handle.get(), peer, 0, &header, body->memory.data(),
                                                 body->memory.size(), &Replica::release, body.get());
            if (status == REPLINK_STATUS_BACKPRESSURE) {
                return; // we still own the body
            }
            check(status, "queue");
            body.release();
            lent++;
            sent++;
        }
    }

    // One poll can deliver more Prepares than the send queue holds answers.
    void answer_more() {
        while (answered < received) {
            ReplinkHeader header;
            check(replink_header_init(handle.get(), &header, prepare_ok, 0), "header");
            replink_header_set_view(&header, answered);
            ReplinkStatus status = replink_queue(handle.get(), peer, 0, &header, nullptr, 0, nullptr, nullptr);
            if (status == REPLINK_STATUS_BACKPRESSURE) {
                return; // resume on DRAINED
            }
            check(status, "acknowledge");
            answered++;
        }
    }

    std::uint8_t peer;
    bool leads, is_up = false, is_leaving = false, has_left = false;
    std::uint32_t count, sent = 0, acknowledged = 0, received = 0, answered = 0, lent = 0, released = 0;
    std::string failure;
    std::vector<Owned<ReplinkShard>> shards;
    Owned<ReplinkHandle> handle;
};

} // namespace

int main(int argc, char **argv) {
    if (argc < 4) {
        std::fprintf(stderr, "usage: replica CONFIG ID lead COUNT | replica CONFIG ID follow\n");
        return 2;
    }
    try {
        bool leads = std::string(argv[3]) == "lead";
        auto count = static_cast<std::uint32_t>(argc > 4 ? std::atoi(argv[4]) : 0);
        Replica replica(argv[1], std::atoi(argv[2]), leads, count);
        replica.run();
        replica.finish();
        return 0;
    } catch (const std::exception &error) {
        std::fprintf(stderr, "%s\n", error.what());
        return 1;
    }
}
