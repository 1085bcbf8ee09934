# Rules for Prometheus over what `replink serve --metrics` shows. What each means and what to do about it is in
# docs/operations.md, "What is told where". alerts_test.yml tries them out: `promtool test rules alerts_test.yml`.
#
# The counters are there with 0 from the first scrape on, so that `increase` sees the first of everything. Where a replica
# was started so lately that its first scrape has more than 0 already, the time of its start tells. (That a series was not there
# some minutes ago would not: so it is after each gap in the scraping.)
groups:
  - name: replink
    interval: 15s
    rules:
      - alert: ReplinkPeerDown
        expr: replink_peer_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no link to replica {{ $labels.peer }} on lane {{ $labels.lane }}"
          description: "replink_dial_failures_total says why, on the side with the lower id."

      # Known by what it showed within the last month, so that it needs no name of a job.
      - alert: ReplinkGone
        expr: up == 0 and on (job, instance) last_over_time(replink_build_info[30d])
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer: its process or its machine is gone, or the way to its metrics"

      - alert: ReplinkNotReady
        expr: replink_ready == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} and the voters that it is linked with are no majority"

      - alert: ReplinkStuck
        # One look that was bad is enough: whoever restarts a process that hangs leaves none to be seen for long.
        expr: min_over_time(replink_healthy[2m]) == 0
        labels: {severity: critical}
        annotations:
          summary: "a shard of {{ $labels.instance }} has not turned for longer than heartbeat_timeout"
          description: "replink_shard_last_turn_seconds says which."

      # Goodbyes, and links that newer ones took over, are planned: rotations, restarts, moves. A crash takes each lane once.
      - alert: ReplinkLinksFlap
        expr: >
          sum by (instance, peer) (
          increase(replink_links_ended_total{reason!~"goodbye_.*|left|superseded|handed_over"}[10m])
          ) > 3 * count by (instance, peer) (replink_peer_up)
        labels: {severity: warning}
        annotations:
          summary: "links between {{ $labels.instance }} and replica {{ $labels.peer }} are lost again and again"

      # Two copies of one process take each link from each other, and none is ever missed. A rotation makes each anew once.
      - alert: ReplinkLinksRenewed
        expr: >
          sum by (instance, peer) (increase(replink_links_renewed_total[10m]))
          > 20 * count by (instance, peer) (replink_peer_up)
        labels: {severity: warning}
        annotations:
          summary: "links between {{ $labels.instance }} and replica {{ $labels.peer }} are made anew again and again"
          description: "A cloned_replica warning says where the copies are; or link_max_age is very short."

      - alert: ReplinkRefused
        expr: >
          sum by (instance, status, by) (increase(replink_handshakes_total{status!~"ok|busy|draining"}[5m])) > 0
          or sum by (instance, status, by) (
          replink_handshakes_total{status!~"ok|busy|draining"}
          and on (job, instance) time() - process_start_time_seconds < 300
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "a handshake with {{ $labels.instance }} was refused by {{ $labels.by }}: {{ $labels.status }}"

      - alert: ReplinkBrokenRecord
        expr: >
          increase(replink_broken_records_total[10m]) > 0
          or replink_broken_records_total > 0 and on (job, instance) time() - process_start_time_seconds < 600
        labels: {severity: critical}
        annotations:
          summary: "what came to {{ $labels.instance }} from replica {{ $labels.peer }} is not what that one sent"

      # Where sealed = "required" is not set everywhere.
      - alert: ReplinkNotSealed
        expr: replink_links - replink_sealed_links > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} links that anyone on the path can read"

      # Authentication is off, or migrating: whoever reaches the port can be a replica.
      - alert: ReplinkNotAuthenticated
        expr: replink_unauthenticated_links > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} links that nobody has proved"

      - alert: ReplinkWeakerLink
        expr: >
          increase(replink_weaker_links_total[10m]) > 0
          or replink_weaker_links_total > 0 and on (job, instance) time() - process_start_time_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: "a link to replica {{ $labels.peer }} is weaker than {{ $labels.instance }} would have it"

      - alert: ReplinkStrangers
        expr: rate(replink_handshakes_broken_total[5m]) + rate(replink_closed_unread_total[5m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has more than one connection a second from those who are no replicas"

      - alert: ReplinkCannotAccept
        expr: increase(replink_accept_errors_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't accept connections"

      - alert: ReplinkFilesShort
        expr: process_open_fds / process_max_fds > 0.8 and on (instance) replink_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has most of the files open that it may have"

      # Half of the defaults of send_queue_frames and send_queue_bytes: large frames reach the one that counts bytes
      # long before the one that counts frames.
      - alert: ReplinkSlowPeer
        expr: replink_link_queue_frames > 512 or replink_link_queue_bytes > 67108864
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "replica {{ $labels.peer }} takes less than {{ $labels.instance }} sends"

      - alert: ReplinkBackpressure
        expr: rate(replink_backpressure_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "queues of {{ $labels.instance }} have been full again and again"

      - alert: ReplinkRotationUnfinished
        # That the series is there says that the key is accepted; after a restart no link has it, and its holder still gets in.
        # Not `for: 1d`: that would begin anew with each scrape that fails.
        expr: >
          sum by (instance, key_id) (last_over_time(replink_key_links{offered="false"}[10m]))
          and on (instance, key_id) last_over_time(replink_key_links{offered="false"}[1h] offset 1d)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} still accepts the key {{ $labels.key_id }}, which it has not offered for a day"

      - alert: ReplinkReloadFailed
        expr: increase(replink_reloads_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not take a changed configuration; the old one is in force"

      - alert: ReplinkOutputDropped
        expr: increase(replink_events_dropped_total[10m]) + increase(replink_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "events or log lines of {{ $labels.instance }} are lost: their reader is slow, or their disk is full"
