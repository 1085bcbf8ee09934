# Each rule with what it must see and what it must not: `promtool test rules alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 15s

tests:
  - name: a peer is down for more than a minute, and nothing is wrong with another
    interval: 15s
    input_series:
      - series: 'replink_peer_up{instance="a", peer="1", lane="0"}'
        values: '1x3 0x20'
      - series: 'replink_peer_up{instance="a", peer="2", lane="0"}'
        values: '1x3 0x2 1x20'
    alert_rule_test:
      - {alertname: ReplinkPeerDown, eval_time: 1m, exp_alerts: []}
      - alertname: ReplinkPeerDown
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1", lane: "0"}
            exp_annotations:
              summary: a has no link to replica 1 on lane 0
              description: replink_dial_failures_total says why, on the side with the lower id.

  - name: a process is gone, and something else that is no replica too
    interval: 15s
    input_series:
      - {series: 'up{job="replicas", instance="a"}', values: '1x10 0x20'}
      - {series: 'replink_build_info{job="replicas", instance="a", replica="0", version="0"}', values: '1x10 _x20'}
      - {series: 'up{job="replicas", instance="b"}', values: '1x30'}
      - {series: 'replink_build_info{job="replicas", instance="b", replica="1", version="0"}', values: '1x30'}
      - {series: 'up{job="other", instance="a"}', values: '0x30'}
    alert_rule_test:
      - {alertname: ReplinkGone, eval_time: 2m30s, exp_alerts: []}
      - alertname: ReplinkGone
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: replicas, instance: a}
            exp_annotations:
              summary: "a does not answer: its process or its machine is gone, or the way to its metrics"

  - name: a link that nobody has proved is told of at once
    interval: 15s
    input_series:
      - {series: 'replink_unauthenticated_links{instance="a"}', values: '0x3 1x20'}
      - {series: 'replink_unauthenticated_links{instance="b"}', values: '0x20'}
    alert_rule_test:
      - {alertname: ReplinkNotAuthenticated, eval_time: 45s, exp_alerts: []}
      - alertname: ReplinkNotAuthenticated
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: a has 1 links that nobody has proved}

  - name: no majority, a stuck shard
    interval: 15s
    input_series:
      - {series: 'replink_ready{instance="a"}', values: '1 0x20'}
      - {series: 'replink_healthy{instance="a"}', values: '1 0x20'}
    alert_rule_test:
      - {alertname: ReplinkNotReady, eval_time: 30s, exp_alerts: []}
      - alertname: ReplinkNotReady
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a and the voters that it is linked with are no majority
      - alertname: ReplinkStuck
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a shard of a has not turned for longer than heartbeat_timeout
              description: replink_shard_last_turn_seconds says which.

  - name: a process that hung is told of although it was restarted at once
    interval: 15s
    input_series:
      - {series: 'replink_healthy{instance="a"}', values: '1x4 0 1x20'}
    alert_rule_test:
      - {alertname: ReplinkStuck, eval_time: 1m, exp_alerts: []}
      - alertname: ReplinkStuck
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a shard of a has not turned for longer than heartbeat_timeout
              description: replink_shard_last_turn_seconds says which.
      - {alertname: ReplinkStuck, eval_time: 5m, exp_alerts: []}

  - name: a link that was weaker before anybody looked
    interval: 15s
    input_series:
      - {series: 'replink_weaker_links_total{instance="a", peer="1"}', values: '_x4 1x60'}
      - {series: 'process_start_time_seconds{instance="a"}', values: '_x4 60x60'}
    alert_rule_test:
      - alertname: ReplinkWeakerLink
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1"}
            exp_annotations: {summary: a link to replica 1 is weaker than a would have it}

  - name: a rotation with 16 lanes is no flapping, a link that is lost and made again is
    interval: 15s
    input_series:
      - series: 'replink_links_ended_total{instance="a", peer="1", reason="goodbye_key_retired"}'
        values: '0x10 16x40'
      - series: 'replink_links_ended_total{instance="a", peer="1", reason="superseded"}'
        values: '0x10 16x40'
      - series: 'replink_links_ended_total{instance="a", peer="2", reason="reset"}'
        values: '0+1x50'
      - series: 'replink_links_ended_total{instance="a", peer="1", reason="reset"}'
        values: '0x10 1x40'
      - {series: 'replink_peer_up{instance="a", peer="1", lane="0"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="2", lane="0"}', values: '1x50'}
    alert_rule_test:
      - alertname: ReplinkLinksFlap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "2"}
            exp_annotations:
              summary: links between a and replica 2 are lost again and again

  - name: a peer with four lanes that crashes once does not flap, and one that does so again and again does
    interval: 15s
    input_series:
      - {series: 'replink_links_ended_total{instance="a", peer="1", reason="reset"}', values: '0x10 4x40'}
      - {series: 'replink_links_ended_total{instance="a", peer="2", reason="reset"}', values: '0x9 4x9 8x9 12x9 16x20'}
      - {series: 'replink_peer_up{instance="a", peer="1", lane="0"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="1", lane="1"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="1", lane="2"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="1", lane="3"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="2", lane="0"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="2", lane="1"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="2", lane="2"}', values: '1x50'}
      - {series: 'replink_peer_up{instance="a", peer="2", lane="3"}', values: '1x50'}
    alert_rule_test:
      - alertname: ReplinkLinksFlap
        eval_time: 10m30s
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "2"}
            exp_annotations:
              summary: links between a and replica 2 are lost again and again

  - name: the first intruder is seen, whether the replica has run for long or was started just now
    interval: 15s
    input_series:
      - series: 'replink_handshakes_total{instance="a", status="mac_mismatch", by="us"}'
        values: '0x40 1x20'
      - series: 'replink_handshakes_total{instance="a", status="unknown_key", by="us"}'
        values: '0x60'
      - series: 'replink_handshakes_total{instance="a", status="ok", by="us"}'
        values: '0+1x60'
      - series: 'replink_handshakes_total{instance="b", status="unknown_key", by="us"}'
        values: '_x40 1x20'
      - series: 'replink_handshakes_total{instance="b", status="mac_mismatch", by="us"}'
        values: '_x40 0x20'
      - {series: 'process_start_time_seconds{instance="a"}', values: '0x60'}
      - {series: 'process_start_time_seconds{instance="b"}', values: '_x40 600x20'}
    alert_rule_test:
      - {alertname: ReplinkRefused, eval_time: 9m, exp_alerts: []}
      - alertname: ReplinkRefused
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, status: mac_mismatch, by: us}
            exp_annotations:
              summary: "a handshake with a was refused by us: mac_mismatch"
          - exp_labels: {severity: warning, instance: b, status: unknown_key, by: us}
            exp_annotations:
              summary: "a handshake with b was refused by us: unknown_key"

  - name: one broken record is enough
    interval: 15s
    input_series:
      - {series: 'replink_broken_records_total{instance="a", peer="1"}', values: '0x40 1x20'}
      - {series: 'replink_broken_records_total{instance="a", peer="2"}', values: '0x60'}
      - {series: 'replink_broken_records_total{instance="b", peer="1"}', values: '_x40 1x20'}
      - {series: 'process_start_time_seconds{instance="a"}', values: '0x60'}
      - {series: 'process_start_time_seconds{instance="b"}', values: '_x40 600x20'}
    alert_rule_test:
      - {alertname: ReplinkBrokenRecord, eval_time: 9m, exp_alerts: []}
      - alertname: ReplinkBrokenRecord
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, peer: "1"}
            exp_annotations:
              summary: what came to a from replica 1 is not what that one sent
          - exp_labels: {severity: critical, instance: b, peer: "1"}
            exp_annotations:
              summary: what came to b from replica 1 is not what that one sent

  - name: what is long over is not told of again because nobody could scrape for a while
    interval: 15s
    input_series:
      - {series: 'replink_broken_records_total{instance="a", peer="1"}', values: '1x80 stale stale stale stale 1x80'}
      - {series: 'replink_weaker_links_total{instance="a", peer="1"}', values: '1x80 stale stale stale stale 1x80'}
      - series: 'replink_handshakes_total{instance="a", status="mac_mismatch", by="us"}'
        values: '1x80 stale stale stale stale 1x80'
      - {series: 'process_start_time_seconds{instance="a"}', values: '0x80 stale stale stale stale 0x80'}
    alert_rule_test:
      - {alertname: ReplinkBrokenRecord, eval_time: 30m30s, exp_alerts: []}
      - {alertname: ReplinkWeakerLink, eval_time: 30m30s, exp_alerts: []}
      - {alertname: ReplinkRefused, eval_time: 25m45s, exp_alerts: []}

  - name: queues that are half full for a minute, of small frames and of frames of 1 MiB
    interval: 15s
    input_series:
      - {series: 'replink_link_queue_frames{instance="a", peer="1", lane="0"}', values: '600x20'}
      - {series: 'replink_link_queue_bytes{instance="a", peer="1", lane="0"}', values: '153600x20'}
      - {series: 'replink_link_queue_frames{instance="a", peer="2", lane="0"}', values: '127x20'}
      - {series: 'replink_link_queue_bytes{instance="a", peer="2", lane="0"}', values: '133000000x20'}
      - {series: 'replink_link_queue_frames{instance="a", peer="3", lane="0"}', values: '60x20'}
      - {series: 'replink_link_queue_bytes{instance="a", peer="3", lane="0"}', values: '15360x20'}
    alert_rule_test:
      - alertname: ReplinkSlowPeer
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1", lane: "0"}
            exp_annotations: {summary: replica 1 takes less than a sends}
          - exp_labels: {severity: warning, instance: a, peer: "2", lane: "0"}
            exp_annotations: {summary: replica 2 takes less than a sends}

  - name: what is rare and short is seen for a while
    interval: 15s
    input_series:
      - {series: 'replink_reloads_total{instance="a", result="failed"}', values: '0x10 1x30'}
      - {series: 'replink_reloads_total{instance="a", result="ok"}', values: '0x10 1x30'}
      - {series: 'replink_events_dropped_total{instance="a"}', values: '0x10 50x30'}
      - {series: 'replink_log_lines_dropped_total{instance="a"}', values: '0x40'}
      - {series: 'replink_accept_errors_total{instance="a"}', values: '0x10 1x30'}
      - {series: 'replink_weaker_links_total{instance="a", peer="1"}', values: '0x10 1x30'}
      - {series: 'replink_weaker_links_total{instance="a", peer="2"}', values: '0x40'}
    alert_rule_test:
      - alertname: ReplinkReloadFailed
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, result: failed}
            exp_annotations:
              summary: a could not take a changed configuration; the old one is in force
      - alertname: ReplinkOutputDropped
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "events or log lines of a are lost: their reader is slow, or their disk is full"
      - alertname: ReplinkCannotAccept
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: "a can't accept connections"}
      - alertname: ReplinkWeakerLink
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1"}
            exp_annotations: {summary: a link to replica 1 is weaker than a would have it}

  - name: links that are not sealed, strangers, few files left, backpressure
    interval: 15s
    input_series:
      - {series: 'replink_links{instance="a"}', values: '2x60'}
      - {series: 'replink_sealed_links{instance="a"}', values: '1x60'}
      - {series: 'replink_links{instance="b"}', values: '2x60'}
      - {series: 'replink_sealed_links{instance="b"}', values: '2x60'}
      - {series: 'replink_handshakes_broken_total{instance="a"}', values: '0+10x60'}
      - {series: 'replink_closed_unread_total{instance="a"}', values: '0+10x60'}
      - {series: 'replink_handshakes_broken_total{instance="b"}', values: '0+1x60'}
      - {series: 'replink_closed_unread_total{instance="b"}', values: '0+1x60'}
      - {series: 'process_open_fds{instance="a"}', values: '900x60'}
      - {series: 'process_max_fds{instance="a"}', values: '1024x60'}
      - {series: 'replink_build_info{instance="a", replica="0", version="0"}', values: '1x60'}
      - {series: 'process_open_fds{instance="other"}', values: '1000x60'}
      - {series: 'process_max_fds{instance="other"}', values: '1024x60'}
      - {series: 'replink_backpressure_total{instance="a"}', values: '0+3x60'}
      - {series: 'replink_backpressure_total{instance="b"}', values: '0x10 5x50'}
    alert_rule_test:
      - alertname: ReplinkNotSealed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: a has 1 links that anyone on the path can read}
      - alertname: ReplinkStrangers
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: a has more than one connection a second from those who are no replicas
      - alertname: ReplinkFilesShort
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: a has most of the files open that it may have}
      - alertname: ReplinkBackpressure
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: queues of a have been full again and again}

  - name: a key that is not offered any more is still accepted after a day, with links or without
    interval: 4m
    input_series:
      # A scrape fails now and then.
      - {series: 'replink_key_links{instance="a", key_id="k", offered="false"}', values: '2x100 stale 2x150 stale 2x150'}
      - {series: 'replink_key_links{instance="a", key_id="n", offered="true"}', values: '2x400'}
      # Forgotten half-way, and restarted.
      - {series: 'replink_key_links{instance="c", key_id="k", offered="false"}', values: '0x400'}
      # Between the two steps of a rotation that is over.
      - {series: 'replink_key_links{instance="b", key_id="k", offered="false"}', values: '_x10 2x20 stale'}
      - {series: 'replink_key_links{instance="d", key_id="k", offered="false"}', values: '_x370 0x30'}
    alert_rule_test:
      - {alertname: ReplinkRotationUnfinished, eval_time: 20h, exp_alerts: []}
      - alertname: ReplinkRotationUnfinished
        eval_time: 26h
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, key_id: k}
            exp_annotations:
              summary: a still accepts the key k, which it has not offered for a day
          - exp_labels: {severity: warning, instance: c, key_id: k}
            exp_annotations:
              summary: c still accepts the key k, which it has not offered for a day

  - name: copies of a process take a link from each other, and it is never missed
    interval: 15s
    input_series:
      - {series: 'replink_peer_up{instance="a", peer="1", lane="0"}', values: '1x60'}
      - {series: 'replink_links_renewed_total{instance="a", peer="1"}', values: '0+1x60'}
      - {series: 'replink_peer_up{instance="b", peer="1", lane="0"}', values: '1x60'}
      - {series: 'replink_links_renewed_total{instance="b", peer="1"}', values: '0x20 1x40'}
    alert_rule_test:
      - alertname: ReplinkLinksRenewed
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, peer: "1"}
            exp_annotations:
              summary: links between a and replica 1 are made anew again and again
              description: A cloned_replica warning says where the copies are; or link_max_age is very short.
