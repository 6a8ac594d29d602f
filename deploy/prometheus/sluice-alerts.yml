# Alert rules for the metrics of sluice ([control] listen, /metrics). The scrape job must have the name "sluice".
#
# critical: data is being lost, or clients get no data; wake an operator. warning: this can happen soon, or a second copy is missing.
# "for" covers at least two scrapes of 15 s. Increases cover 5 minutes, so one failed scrape hides nothing.
# increase() misses what a new process counts before its first scrape. So a rule for a loss also takes the whole counter of a
# process that is younger than its window.
# Silence fires no alert outside the trading hours of a feed: set [feed.hours].
# Each alert has a test in tests/. docs/reference/alerts.md lists all alerts. The runbook paths are those of the Debian package; in
# the source tree the same pages are in docs/.

groups:
  - name: sluice-process
    rules:
      - alert: SluiceDown
        expr: up{job="sluice"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "sluice on {{ $labels.instance }} does not answer"
          description: >-
            /metrics has not answered for a minute. If the process has ended, nothing is captured, stored or sent.
            First run "journalctl -u sluice": it shows the reason. systemd does not restart after a configuration
            error (exit code 2).
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#restart

      # Covers every reason for "unhealthy" in /healthz. If a more special alert fires too, begin with that one.
      - alert: SluiceUnhealthy
        expr: >-
          max_over_time(sluice_health_healthy[1m]) == 0
          unless on (instance) time() - last_over_time(sluice_process_start_time_seconds[1m]) < 60
        labels: {severity: critical}
        annotations:
          summary: "sluice on {{ $labels.instance }} is unhealthy"
          description: >-
            For a minute it has lost data, or received none. First open /healthz: it lists each reason. The metric
            sluice_health_reasons has them too.
          runbook: /usr/share/doc/sluice/docs/monitor.md#health

      - alert: SluiceRestarted
        expr: changes(sluice_process_start_time_seconds[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "sluice on {{ $labels.instance }} was restarted {{ $value }} times in 15 minutes"
          description: >-
            Data that arrived during a restart is lost on this host. First read the last log lines before the restart:
            they name the core or the worker. The causes are a stuck core, a bug (panic), or a problem of the host.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#restart

      # An idle core runs its loop every 50 ms. No "for": after control.stall (default 10 s) the process ends.
      - alert: SluiceCoreStalls
        expr: max_over_time(sluice_core_round_age_seconds[1m]) > 1
        labels: {severity: warning}
        annotations:
          summary: "core {{ $labels.core }} of {{ $labels.instance }} is stuck: no loop iteration for {{ $value | humanizeDuration }}"
          description: >-
            Data for this core waits, and is lost when its buffers are full. After control.stall the process ends and
            restarts. First check which other program uses this CPU. A system call that does not return is the other
            cause.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stalled-core

      - alert: SluiceCoreUnpinned
        expr: sluice_health_reasons{reason="core_unpinned"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a core of {{ $labels.instance }} has lost its CPU"
          description: >-
            The CPU is offline, or has left the cpuset. The core shares other CPUs, so bursts can cause loss. First
            run "sluice stat": it names the core.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stalled-core

      - alert: SluiceDescriptorsUsedUp
        expr: sluice_process_open_descriptors > 0.8 * sluice_process_allowed_descriptors
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "sluice on {{ $labels.instance }} has {{ $value }} open descriptors, more than 80 % of its limit"
          description: >-
            At the limit it refuses new connections. Existing connections continue. First find the client with the
            most connections; if all are needed, raise LimitNOFILE.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#refused-connections

      - alert: SluiceLogIncomplete
        expr: increase(sluice_log_lost_lines_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the log of sluice on {{ $labels.instance }} misses {{ $value | humanize }} lines ({{ $labels.reason }})"
          description: >-
            Only log lines are lost, no data. dropped: the program that reads standard error is too slow; check it
            first. limited: one message was logged more than 256 times in 10 s; a line in the log names it.
          runbook: /usr/share/doc/sluice/docs/monitor.md#the-log

      - alert: SluiceReportNotWritten
        expr: increase(sluice_report_failed_writes_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the data-quality report on {{ $labels.instance }} cannot be written"
          description: >-
            The counters are still in memory, and the next successful write includes them. A restart before that loses
            them. First check the free space and the permissions of the directory in [report].
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

  - name: sluice-capture
    rules:
      # 1 if a feed of this source has been open for 2 minutes, and has not ended.
      # The label "queue" of a side is SOURCE:NUMBER.
      - record: sluice:source_open
        expr: >-
          max by (instance, source) (label_replace(
            (
              0 * present_over_time(sluice_capture_side_messages_total[2m])
              and on (instance, feed, side) max_over_time(sluice_capture_side_ended[2m]) == 1
              or present_over_time(sluice_capture_side_messages_total[2m])
            )
            * on (instance, feed) group_left () min by (instance, feed) (min_over_time(sluice_capture_feed_open[2m])),
            "source", "$1", "queue", "(.*):.*"
          ))

      # Messages that this process still lacks.
      - record: sluice:lost_messages
        expr: sluice_capture_feed_lost_messages_total - sluice_capture_feed_late_fill_messages_total

      # A request server sends only after a loss, and files have an end.
      - alert: SluiceNoPackets
        expr: >-
          sum by (instance, source) (rate(sluice_capture_frames_total{source!~"(requests|files) of .*"}[2m])) == 0
          unless sluice:source_open == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no packets from {{ $labels.source }} on {{ $labels.instance }}"
          description: >-
            Nothing from {{ $labels.source }} was captured for 3 minutes. If the market is open, this data is lost.
            First check the link, then the multicast groups and VLAN tags. sluice_capture_xdp_frames_total shows
            whether frames reach the host.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      - alert: SluiceLinkDown
        expr: sluice_capture_link_up == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.interface }} on {{ $labels.instance }} is down"
          description: >-
            This interface receives nothing. A feed loses no messages while its other side arrives on another
            interface. First check the cable and the switch. Then check whether someone disabled the interface (ip
            link).
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      - alert: SluiceInterfaceLost
        expr: sluice_capture_interface_lost == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "sluice on {{ $labels.instance }} runs without {{ $labels.interface }}"
          description: >-
            Its sides get no packets, so their feeds lack a copy. First run "sluice stat": it shows whether the
            interface is still missing, or is back and needs a restart.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-lost-interface

      - alert: SluiceLinkFlaps
        expr: increase(sluice_capture_link_changes_total[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "the link of {{ $labels.interface }} on {{ $labels.instance }} changed {{ $value | humanize }} times in 15 minutes"
          description: >-
            Each time the link is down, this side loses all messages. First check the cable, the transceiver and the
            switch port.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#gaps-on-one-side

      # A switch itself sends fewer than 100 frames a second (LLDP, ARP, IGMP).
      - alert: SluiceNothingRedirected
        expr: >-
          sum by (instance, interface) (rate(sluice_capture_xdp_frames_total{reason="passed"}[5m])) > 100
          and
          sum by (instance, interface) (rate(sluice_capture_xdp_frames_total{reason="redirected"}[5m])) == 0
          unless on (instance, interface) label_replace(sluice:source_open, "interface", "$1", "source", "(.*)") == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.interface }} on {{ $labels.instance }} receives frames, but none for a feed"
          description: >-
            The feeds on this interface are not captured. {{ $value | humanize }} frames a second arrive for other
            addresses. First compare the groups and ports in the configuration with those of the exchange. Then check
            whether the cables of the two sides are swapped.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      - alert: SluiceQueueWithoutSocket
        expr: >-
          increase(sluice_capture_xdp_frames_total{reason="no_socket"}[5m]) > 0
          or sluice_capture_xdp_frames_total{reason="no_socket"} > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "queue {{ $labels.queue }} of {{ $labels.interface }} on {{ $labels.instance }} has no socket"
          description: >-
            {{ $value | humanize }} frames of a feed arrived on this queue and were not captured. The number of queues
            was changed while sluice ran. The process ends within a second, and systemd restarts it with the new
            number. First check that it runs again.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      # The address belongs to a feed. Only the first fragment has a port, so the others can be for another port.
      - alert: SluiceFeedIsFragmented
        expr: >-
          increase(sluice_capture_host_lost_frames_total{reason="fragment"}[5m]) > 0
          or sluice_capture_host_lost_frames_total{reason="fragment"} > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanize }} IP fragments for a feed arrived on {{ $labels.source }} of {{ $labels.instance }}"
          description: >-
            sluice does not capture IP fragments, so this side misses their messages. The sender's datagrams are
            longer than the MTU of the network path. First check the MTU on the path.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lost-on-this-host

      # The other reasons of this metric have alerts of their own.
      - alert: SluiceFramesSpoilt
        expr: >-
          increase(sluice_capture_host_lost_frames_total{reason=~"cut|too_long|vlan_removed|nic_error"}[5m]) > 0
          or sluice_capture_host_lost_frames_total{reason=~"cut|too_long|vlan_removed|nic_error"} > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.source }} on {{ $labels.instance }} lost {{ $value | humanize }} frames ({{ $labels.reason }})"
          description: >-
            This host lost them, not the network. The same setting can hit both sides. First run "sluice stat": the
            line "lost on this host" has the cause and the fix. cut: the NIC's buffers are too small. too_long: the
            MTU is too small. vlan_removed: the NIC removes VLAN tags. nic_error: check the cable.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lost-on-this-host

      - alert: SluiceFramesAreNoSegments
        expr: sum by (instance, source, reason) (rate(sluice_capture_raw_only_frames_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "frames from {{ $labels.source }} on {{ $labels.instance }} cannot be read ({{ $labels.reason }})"
          description: >-
            {{ $value | humanize }} frames a second arrive for a feed, but are not packets of its protocol. Their
            messages are not counted. First check that the configured protocol and its version are those of the feed.
            Shortened or merged frames (snap length, offloads) are other causes.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      - alert: SluiceStreamsUsedUp
        expr: >-
          increase(sluice_capture_unattributed_messages_total{reason="limit"}[5m]) > 0
          or sluice_capture_unattributed_messages_total{reason="limit"} > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} does not accept new sessions"
          description: >-
            {{ $value | humanize }} messages entered no stream, because streams_max is reached. The packets
            of new sessions are only stored as unplaced. First raise the limit in the configuration, then restart sluice.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      # If all sides are silent, the session is over.
      - alert: SluiceSideSilent
        expr: >-
          sluice_capture_side_live == 0
          and on (instance, feed)
          max by (instance, feed) (sluice_capture_side_live) == 1
          unless on (instance, feed) sluice_capture_feed_open == 0
          unless on (instance, feed, side) sluice_capture_side_ended == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "side {{ $labels.side }} of feed {{ $labels.feed }} on {{ $labels.instance }} is silent"
          description: >-
            It has sent nothing for side_timeout, but the other side delivers. No messages are missing yet. But there
            is no second copy: each message that the other side loses is lost. First check this side's link and
            network path.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-packets

      # List groups that are quiet by design in the setting quiet. With group_timeout, SluiceUnhealthy fires too.
      - alert: SluiceGroupSilent
        expr: min_over_time(sluice_capture_group_silent[1m]) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} of side {{ $labels.side }} of feed {{ $labels.feed }} on {{ $labels.instance }} is silent"
          description: >-
            Other groups of the feed are live. If this channel is silent on every side, its messages can be lost.
            First compare the address and the port with those of the exchange. Then check the join at the switch.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#silent-group

      # The metric covers the last minute, so one burst of losses ends before "for".
      - alert: SluiceSideWeak
        expr: sluice_capture_side_weak == 1
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: "side {{ $labels.side }} of feed {{ $labels.feed }} on {{ $labels.instance }} is missing over 1 % of the messages"
          description: >-
            It is a weak second copy. First run "sluice stat --details": it shows the losses of each group, and those
            of this host. Then check the network path of this side.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#gaps-on-one-side

      # A steady lead is no fault, however long. Raise the 2 ms if your lines vary by more, as radio links do.
      # Each stream is compared with itself, because channels can have different routes. A restart resets the sums.
      - alert: SluiceLeadChanged
        expr: >-
          max by (instance, feed) (
            abs(
              delta(sluice_capture_lead_sum_seconds[1m]) / (delta(sluice_capture_lead_packets[1m]) >= 20)
              - delta(sluice_capture_lead_sum_seconds[1h] offset 5m) / (delta(sluice_capture_lead_packets[1h] offset 5m) >= 20)
            )
            unless resets(sluice_capture_lead_packets[65m]) > 0
          ) > 0.002
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the lead between the sides of feed {{ $labels.feed }} on {{ $labels.instance }} has changed by over 2 ms"
          description: >-
            One side probably has a new route or a full queue. First run "sluice stat": it shows which side is behind.
            Then ask the carrier of that side.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-late-side

      # One message in a thousand: a healthy side loses far fewer, and the other side can still replace them.
      # The metric is a gauge, so its values of two processes cannot be compared.
      - alert: SluiceSideLoses
        expr: >-
          sum by (instance, feed, side) (delta(sluice_capture_side_lost_messages[10m]))
          / on (instance, feed) group_left ()
          sum by (instance, feed) (increase(sluice_capture_frontier_messages_total[10m]))
          > 0.001
          unless on (instance) changes(sluice_process_start_time_seconds[10m]) > 0
          unless on (instance, feed) min_over_time(sluice_capture_feed_open[10m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "side {{ $labels.side }} of feed {{ $labels.feed }} on {{ $labels.instance }} loses {{ $value | humanizePercentage }} of the messages"
          description: >-
            The other side replaces them if it has them. First check sluice_capture_host_lost_frames_total of this
            side's interface. If it does not rise, check the NIC's errors, then the network.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#gaps-on-one-side

      # Compares with the last scrape that is 5 minutes old, so failed scrapes hide nothing. "for" waits for late copies.
      - alert: SluiceMessagesLost
        expr: >-
          sum by (instance, feed) (
            sluice:lost_messages > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
            or last_over_time(sluice:lost_messages[5m]) - last_over_time(sluice:lost_messages[1d] offset 5m) > 0
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} lost {{ $value | humanize }} messages"
          description: >-
            These messages of the last 5 minutes are missing in the store and in the published ring. First run
            "sluice stat": it shows whether a restart, this host or the network lost them. /status has the exact ranges.
            Get them from the exchange's retransmission service, or from another site.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lost-on-every-side

      - alert: SluiceRingMissedMessages
        expr: >-
          increase(sluice_capture_ring_missed_messages_total[5m]) > 0
          or sluice_capture_ring_missed_messages_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "the ring of feed {{ $labels.feed }} on {{ $labels.instance }} missed {{ $value | humanize }} messages"
          description: >-
            They came later than hold allows, so the readers of the ring saw a gap. A store has them. First raise hold
            above the delay between the sides.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#gaps-on-one-side

      - alert: SluicePacketsRefused
        expr: increase(sluice_capture_unplaced_packets_total{reason=~"sender|checksum"}[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "side {{ $labels.side }} of feed {{ $labels.feed }} on {{ $labels.instance }} got {{ $value | humanize }} packets with a wrong {{ $labels.reason }}"
          description: >-
            They are stored as unplaced, and are not in the published ring. sender: join_from does not name it; the
            log has its address. checksum: the network path of this side damages packets.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#unplaced-packets

      - alert: SluiceRecoverFails
        expr: sluice_capture_recover_server_failing == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "the request server of feed {{ $labels.feed }} on {{ $labels.instance }} does not help"
          description: >-
            It sends none of the requested messages, so losses on every side stay gaps. First run "sluice stat": the
            health reason recover_fails names the server and the cause.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lost-on-every-side

      - alert: SluiceFramesDropped
        expr: >-
          increase(sluice_capture_rx_dropped_frames_total[5m])
          + increase(sluice_capture_rx_ring_full_frames_total[5m])
          + increase(sluice_capture_link_full_frames_total[5m])
          > 0
          or sluice_capture_rx_dropped_frames_total
            + sluice_capture_rx_ring_full_frames_total
            + sluice_capture_link_full_frames_total > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "queue {{ $labels.queue }} of {{ $labels.source }} on {{ $labels.instance }} dropped {{ $value | humanize }} frames"
          description: >-
            This side misses their messages. This host dropped them, not the network. First see which counter rises.
            rx_ring_full: the queue's core is too slow. rx_dropped: no buffer was free, or the frame was too long.
            link_full: the arbiter's core is too slow.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      - alert: SluiceNicMissesFrames
        expr: >-
          increase(sluice_capture_nic_missed_frames_total[5m]) > 0
          or sluice_capture_nic_missed_frames_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "the NIC of {{ $labels.interface }} on {{ $labels.instance }} missed {{ $value | humanize }} frames"
          description: >-
            The NIC had no buffer for them. If they belong to a feed, this side misses their messages. First give the
            NIC a larger ring (ethtool -G), then give the queue its own core.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      # In zero-copy mode the driver drops frames if there is no buffer, and the socket does not count them.
      - alert: SluiceFillRingEmpty
        expr: increase(sluice_capture_fill_ring_empty_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "queue {{ $labels.queue }} of {{ $labels.source }} on {{ $labels.instance }} had no free buffers"
          description: >-
            This happened {{ $value | humanize }} times in 5 minutes, and frames may be lost. First check rx_dropped.
            With zero-copy, only the NIC's own counters (ethtool -S) show the loss. The cause is a core that is too
            slow, or too few frames.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      # Only for interfaces that had zero-copy before a change of driver, kernel, MTU or queues.
      - alert: SluiceZeroCopyLost
        expr: >-
          max by (instance, interface) (sluice_capture_zero_copy) == 0
          and on (instance, interface)
          max by (instance, interface) (max_over_time(sluice_capture_zero_copy[14d])) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.interface }} on {{ $labels.instance }} no longer runs in zero-copy mode"
          description: >-
            It did within the last 14 days. Now the kernel copies every frame, so large bursts can cause loss. First
            check what has changed: driver, kernel, MTU or number of queues. If the driver refuses the XDP program,
            the health reason generic_path in /healthz has the solution.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      # The difference is above 0 while messages are being processed. With so little traffic it must be 0 at some time in 15 minutes.
      - alert: SluiceBooksDoNotBalance
        expr: >-
          min_over_time(sluice_capture_conservation_residue[5m]) > 0
          and on (instance)
          sum by (instance) (rate(sluice_capture_frames_total[5m])) < 100
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "the message counters on {{ $labels.instance }} do not match: the difference is {{ $value | humanize }}"
          description: >-
            Messages in must equal messages out plus messages lost. Either a worker is stuck, or messages are missing
            and no counter explains them. First save /status: it shows which counters differ. If no core is stuck,
            this is a bug; report it.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#report-a-bug

      - alert: SluiceRawFramesLost
        expr: >-
          increase(sluice_capture_lost_raw_frames_total[5m]) > 0
          or sluice_capture_lost_raw_frames_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} lost {{ $value | humanize }} raw frames before its store"
          description: >-
            The store misses these frames, because its core is too slow. Published messages are complete. First check
            what else runs on the store's core.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      - alert: SluicePublishRefused
        expr: >-
          increase(sluice_capture_publish_refused_messages_total[5m]) > 0
          or sluice_capture_publish_refused_messages_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "the ring of feed {{ $labels.feed }} on {{ $labels.instance }} refused {{ $value | humanize }} messages"
          description: >-
            Readers of the ring miss them; the store has them. The messages are too long for the ring, or
            publish_core is too slow. First raise publish_arena, or link with publish_core. Then restart between sessions.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

  - name: sluice-clock
    rules:
      - alert: SluiceClockStepped
        expr: increase(sluice_clock_steps_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "the wall clock of {{ $labels.instance }} was set {{ $value | humanize }} times in 10 minutes"
          description: >-
            No data is lost, but timestamps from before and after the step cannot be compared. First find the program
            that set the clock. sluice_clock_last_step_seconds has the size of the last step.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#clock-step

      - alert: SluiceClockNotKept
        expr: sluice_clock_synchronized == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "no program synchronises the clock of {{ $labels.instance }}"
          description: >-
            No data is lost, but timestamps become less exact with time. First check that chrony, timesyncd, or ptp4l
            with phc2sys runs and has a time source.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#clock-step

      - alert: SluiceClockUnreadable
        expr: sluice_clock_readable == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "sluice on {{ $labels.instance }} cannot read the state of the clock"
          description: >-
            Timestamps are still taken, but sluice cannot see whether the clock is synchronised. First check the unit:
            its system call filter, or ProtectClock=, blocks adjtimex.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#clock-step

      - alert: SluiceNicClockFar
        expr: abs(sluice_capture_nic_clock_distance_seconds) > 0.005
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.interface }} on {{ $labels.instance }} is {{ $value | humanizeDuration }} from the host's"
          description: >-
            No data is lost. Up to 1 s, messages are stored with this NIC's time; beyond that they get the software
            timestamp. First check that ptp4l or phc2sys steers the clock of this NIC.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#the-clock-of-a-nic

      - alert: SluiceUnstamped
        expr: increase(sluice_capture_unstamped_frames_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "frames of {{ $labels.source }} queue {{ $labels.queue }} on {{ $labels.instance }} arrive without a timestamp"
          description: >-
            No data is lost. But {{ $value | humanize }} frames in 5 minutes have the time at which sluice read them,
            which is later than their arrival. First read the log: it gives the reason. The kernel or the driver does
            not support timestamps from the XDP program.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#clock-step

      # Includes implausible sequence numbers. The log and the gap report show the reason of each.
      - alert: SluiceSegmentsRejected
        expr: >-
          sum by (instance, feed) (increase(sluice_capture_rejected_messages_total[5m])) > 0
          or sum by (instance, feed) (sluice_capture_rejected_messages_total) > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: warning}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} has {{ $value | humanize }} unplaced messages"
          description: >-
            They are stored as unplaced, and are not in the published ring. No second packet confirmed their sequence
            numbers, or they differ from the other side's. First run "sluice stat": it names the reason and the groups.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#unplaced-packets

      - alert: SluiceUnplacedLost
        expr: >-
          increase(sluice_capture_lost_unplaced_packets_total[5m]) > 0
          or sluice_capture_lost_unplaced_packets_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} lost {{ $value | humanize }} unplaced packets"
          description: >-
            They were beyond unplaced_rate, or the store was busy. First run "sluice stat": it gives the reason why packets are
            unplaced.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#unplaced-packets

  - name: sluice-store
    rules:
      # Adapt the 12 hours so that your nightly repair has ended by then. After a close at 16:00, this fires from 04:00 on.
      - alert: SluiceDayIncomplete
        expr: last_over_time(sluice_store_last_day_age_seconds{verdict=~"incomplete|not_proved|unknown"}[1m]) > 12 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the last trading day of store {{ $labels.store }} on {{ $labels.instance }} is not proved complete"
          description: >-
            The verdict of {{ $labels.day }} is "{{ $labels.verdict }}", so queries of that day can lack messages. First
            run "sluice stat": it names the cause and the command for a repair. With two hosts, also check the nightly job.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#incomplete-day

      - alert: SluiceStoreFull
        expr: sluice_store_full == 1
        labels: {severity: critical}
        annotations:
          summary: "the file system of store {{ $labels.store }} on {{ $labels.instance }} is full"
          description: >-
            New messages are not stored and are lost for queries. Published rings still work. First free some space,
            and do not restart: the store continues by itself.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      # With retain or free_min the store deletes old segments: set this limit below those.
      - alert: SluiceStoreFillsUp
        expr: sluice_store_free_bytes < 0.05 * sluice_store_total_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} has only {{ $value | humanize1024 }}B left"
          description: >-
            Less than 5 % of its file system is free. When it is full, messages are lost. First compare
            sluice_store_kept_bytes with the size of the disk: it shows how much the store itself uses. Then delete
            other files, or set retain or free_min.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      - alert: SluiceStoreLoses
        expr: >-
          sum by (instance, store, reason) (increase(sluice_store_lost_records_total[5m])) > 0
          or sum by (instance, store, reason) (sluice_store_lost_records_total) > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} lost {{ $value | humanize }} records ({{ $labels.reason }})"
          description: >-
            They are not on disk; /status has the exact ranges. First check the disk. disk_slow: it was slower than
            blocks_in_flight allows. no_space: it is full. write_error: a write failed.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      - alert: SluiceStoreNotReached
        expr: >-
          sum by (instance, feed, reason) (increase(sluice_capture_not_handed_messages_total[5m])) > 0
          or sum by (instance, feed, reason) (sluice_capture_not_handed_messages_total) > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "feed {{ $labels.feed }} on {{ $labels.instance }} lost {{ $value | humanize }} messages before its store"
          description: >-
            The store misses them; published messages are complete. link_full: the store's core is too slow; first
            check what else runs on it. copy_pool: raise copy_frames.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      - alert: SluiceStoreWritesFail
        expr: >-
          increase(sluice_store_failed_blocks_total[5m])
          + increase(sluice_store_failed_syncs_total[5m])
          + increase(sluice_store_failed_seals_total[5m])
          > 0
          or sluice_store_failed_blocks_total + sluice_store_failed_syncs_total + sluice_store_failed_seals_total > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "writes of store {{ $labels.store }} on {{ $labels.instance }} fail"
          description: >-
            {{ $value | humanize }} blocks, syncs or seals failed in 5 minutes. Their records can be lost. First read
            the kernel's log (dmesg) and the disk's own counters (smartctl).
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-failing-disk

      # For fsync = "interval" or "block". Remove this rule if it is "seal": then a complete segment is not yet durable.
      - alert: SluiceStoreNotDurable
        expr: >-
          changes(sluice_store_durable_records[5m]) == 0
          and
          increase(sluice_store_stored_records_total[5m]) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a power failure would lose new records of store {{ $labels.store }} on {{ $labels.instance }}"
          description: >-
            Records are written, but they are not safe on disk, because a sync or a seal failed. First check the disk.
            The store marks no further records as durable until sluice is restarted.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-failing-disk

      - alert: SluiceStoreBehind
        expr: max_over_time(sluice_store_free_blocks[1m]) == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} has no free block"
          description: >-
            The disk is slower than the data. New records are lost (disk_slow) until a write completes. First check
            what else uses the disk.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core

      - alert: SluiceStoreShort
        expr: sluice_store_covered_seconds and sluice_store_short == 1
        labels: {severity: critical}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} covers only {{ $value | humanizeDuration }}"
          description: >-
            free_min deletes segments soon after their seal, so queries find almost nothing. First find the other files
            that fill the disk, and move them.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      - alert: SluiceStoreShrinks
        expr: >-
          sluice_store_covered_seconds < 0.5 * max_over_time(sluice_store_covered_seconds[1d])
          and ignoring (reason)
          increase(sluice_store_deleted_segments_total{reason="free"}[15m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} now covers only {{ $value | humanizeDuration }}"
          description: >-
            It covered more than twice as much within the last day, and free_min deletes its segments. First compare
            sluice_store_kept_bytes with the size of the disk: other files may fill it.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      - alert: SluiceDeliveryFails
        expr: sluice_store_destination_waiting_segments and sluice_store_destination_failing == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.destination }} of store {{ $labels.store }} on {{ $labels.instance }} fails"
          description: >-
            {{ $value | humanize }} segments wait. They are deleted when the disk is nearly full. First run "sluice stat":
            it shows the last error.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#undelivered-segments

      - alert: SluiceDeliveryLate
        expr: sluice_store_destination_oldest_waiting_seconds and sluice_store_destination_late == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.destination }} of store {{ $labels.store }} on {{ $labels.instance }} is late"
          description: >-
            The oldest segment has waited {{ $value | humanizeDuration }}. The link is too slow, or the command hangs.
            First run "sluice stat": it shows the waiting segments and the free space.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#undelivered-segments

      - alert: SluiceSegmentsNotDelivered
        expr: >-
          increase(sluice_store_missed_segments_total[15m]) > 0
          or sluice_store_missed_segments_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 900
        labels: {severity: critical}
        annotations:
          summary: "store {{ $labels.store }} on {{ $labels.instance }} lost {{ $value | humanize }} undelivered segments"
          description: >-
            They were damaged or deleted before their destination received them; the log names them and the cause. If they
            were deleted, first free some space, then repair the destination.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#undelivered-segments

      - alert: SluiceArchiveLostSegments
        expr: >-
          increase(sluice_store_destination_lost_segments_total[15m]) > 0
          or sluice_store_destination_lost_segments_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 900
        labels: {severity: critical}
        annotations:
          summary: "the archive of store {{ $labels.store }} on {{ $labels.instance }} lost {{ $value | humanize }} segments"
          description: >-
            sluice sends again what the store still has; the log names them. First find out what has removed them, then
            check the archive's older days.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#archive-lost-segments

      - alert: SluiceArchiveKeepsLosing
        expr: sluice_store_destination_resending_stopped == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the archive of store {{ $labels.store }} on {{ $labels.instance }} has lost a segment twice"
          description: >-
            sluice sends it no more, so retention can delete the only copy. First find out what removes the objects,
            then repeat all deliveries.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#archive-lost-segments

  - name: sluice-ring
    rules:
      - alert: SluiceMirrorNotLive
        expr: sluice_ring_mirror_live == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} on {{ $labels.instance }} receives nothing"
          description: >-
            It has had no connection to its source for a minute, so its readers get no new records. First check that
            the source runs and that its port is reachable. Then compare the two keys.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceMirrorSourceSilent
        expr: sluice_ring_mirror_source_silent == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "the source of mirror {{ $labels.mirror }} on {{ $labels.instance }} is silent"
          description: >-
            The connection is open, but not even heartbeats arrive. Readers on this host get no new records, and see
            that the ring is stale. First check "ring serve" on the source's host, then the network path.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceMirrorProducerGone
        expr: sluice_ring_mirror_source_producer_gone == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the program that writes the ring of mirror {{ $labels.mirror }} on {{ $labels.instance }} has ended or hangs"
          description: >-
            There are no new records to copy. The network path works. First check that program on the source's host.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      # Half of the smallest default ring, 65,536 records. Records are lost when a mirror is a complete ring behind.
      - alert: SluiceMirrorLags
        expr: min_over_time(sluice_ring_mirror_lag_records[1m]) > 32768
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} on {{ $labels.instance }} is {{ $value | humanize }} records behind"
          description: >-
            It was this far behind for a full minute. Records are lost when it is a complete ring behind. First check
            the network path for loss, then the load of the mirror's core. (Set the limit of this alert to half of the
            source's capacity.)
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceMirrorLost
        expr: >-
          increase(sluice_ring_mirror_gap_records_total[5m]) > 0
          or sluice_ring_mirror_gap_records_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "mirror {{ $labels.mirror }} on {{ $labels.instance }} lost {{ $value | humanize }} records"
          description: >-
            Its readers miss them. The source had overwritten them before it could send them again. First check the
            network path for loss. A larger ring at the source gives more time for repairs.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      # Heartbeats are datagrams too. A mirror that never received a datagram does not have the first metric.
      - alert: SluiceMirrorWithoutDatagrams
        expr: >-
          avg_over_time(sluice_ring_mirror_fallback[2m]) > 0.5
          or sluice_ring_mirror_datagram_age_seconds > 10 and sluice_ring_mirror_heartbeat_age_seconds < 5
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} on {{ $labels.instance }} receives no datagrams, only TCP"
          description: >-
            No records are lost, but they can be later. First read the mirror's log: it names the likely cause. That is a
            firewall, the multicast route, an address that datagrams_from must list, the MTU or a narrow link.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceMirrorStrangers
        expr: >-
          increase(sluice_ring_mirror_foreign_datagrams_total[5m])
          + increase(sluice_ring_mirror_malformed_datagrams_total[5m])
          + increase(sluice_ring_mirror_forged_datagrams_total[5m])
          + increase(sluice_ring_mirror_conflicting_datagrams_total[5m])
          > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "mirror {{ $labels.mirror }} on {{ $labels.instance }} receives datagrams that are not from its source"
          description: >-
            {{ $value | humanize }} were dropped in 5 minutes. The ring has only records of the source. First check
            whether a second source uses the same group, or datagrams_from is missing an address of the source. Otherwise
            they are forged.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceServeWithoutRing
        expr: sluice_ring_serve_attached == 0 or sluice_ring_serve_producer_alive == 0 or sluice_ring_serve_producer_stalled == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "serve {{ $labels.serve }} on {{ $labels.instance }} has no running producer"
          description: >-
            Mirrors get no new records. The ring's file is missing, or the program that writes it has ended or hangs.
            First check that program.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceServeLosesDatagrams
        expr: increase(sluice_ring_serve_failed_datagrams_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "serve {{ $labels.serve }} on {{ $labels.instance }} cannot send datagrams"
          description: >-
            The kernel refused {{ $value | humanize }} in 5 minutes. Mirrors get these records later, over TCP. First
            check the route to the mirrors and the firewall of this host.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceServeOvertakesMirrors
        expr: >-
          increase(sluice_ring_serve_gaps_total[5m]) > 0
          or sluice_ring_serve_gaps_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "a mirror of serve {{ $labels.serve }} on {{ $labels.instance }} was a complete ring behind"
          description: >-
            It lost {{ $value | humanize }} ranges of records, because the ring had overwritten them. First open
            /status: it lists each mirror with its next sequence number. Then check the network path to the slowest
            one.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      # Half of the smallest default ring, 65,536 records. Only registered readers are counted.
      - alert: SluiceRingReaderLags
        expr: >-
          min_over_time(sluice_ring_published_slowest_reader_lag_records[1m]) > 32768
          or min_over_time(sluice_ring_mirror_slowest_reader_lag_records[1m]) > 32768
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "a reader of a ring on {{ $labels.instance }} ({{ $labels.feed }}{{ $labels.mirror }}) is {{ $value | humanize }} records behind"
          description: >-
            It loses records when it is a complete ring behind. Other readers are not affected. First run "sluice ring
            stat": it names the readers.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lagging-subscriber

      - alert: SluiceServeStrangers
        expr: increase(sluice_ring_serve_unauthenticated_connections_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "serve {{ $labels.serve }} on {{ $labels.instance }} refused {{ $value | humanize }} connections without the right key"
          description: >-
            No data was sent to them. First check the key_file of each mirror. If all are right, an unknown client
            tries to connect.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

      - alert: SluiceServeRepairsThrottled
        expr: rate(sluice_ring_serve_delayed_naks_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "mirrors of serve {{ $labels.serve }} on {{ $labels.instance }} need more repairs than repair_rate allows"
          description: >-
            Repairs are delayed, and records are lost if the delay is too long. First find the mirror with the most
            repairs: its network path loses datagrams, or its host is too slow.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#stale-mirror

  - name: sluice-ledger
    rules:
      # The public network closes a ledger about every 5 s. Other networks are not slower.
      - alert: SluiceLedgerStandsStill
        expr: changes(sluice_ledger_latest_sequence[2m]) == 0 and sluice_ledger_latest_sequence > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no new ledger on {{ $labels.instance }}"
          description: >-
            Subscribers have received no ledger for 3 minutes. First check sluice_ledger_source_latest_sequence. If it
            does not rise either, check the ledger node; for a relay, check the upstream server.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerNodeFailed
        expr: sluice_ledger_node_failed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the ledger node on {{ $labels.instance }} has failed ({{ $labels.reason }})"
          description: >-
            Subscribers have received no new ledger since then. First open /healthz: it has the node's own words.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerNotBegun
        expr: sluice_health_reasons{reason="ledger_not_begun"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "no ledger has come on {{ $labels.instance }} since its start"
          description: >-
            A node's first catch-up can take hours, so do not restart it. First check its progress in the log.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerUpstreamLost
        expr: sluice_ledger_relay_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the relay on {{ $labels.instance }} has no connection to its upstream server"
          description: >-
            Its subscribers get no new ledgers. It tries to connect at least every 10 s. First check that the upstream
            server runs, then the network path, its certificate and the token.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerRelayGap
        expr: >-
          increase(sluice_ledger_relay_gaps_total[5m]) > 0
          or sluice_ledger_relay_gaps_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "the relay on {{ $labels.instance }} missed ledgers"
          description: >-
            Its subscribers miss them too. The relay was disconnected for longer than its upstream server stores
            ledgers. First raise retention at the upstream server; add an upstream that has the missing ledgers.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerDiskFails
        expr: >-
          sum by (instance, reason) (increase(sluice_ledger_failed_writes_total[5m])) > 0
          or sum by (instance, reason) (sluice_ledger_failed_writes_total) > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "ledgers cannot be written to disk on {{ $labels.instance }} ({{ $labels.reason }})"
          description: >-
            Live subscribers still receive ledgers. A subscriber that connects again later may miss some. First check
            the free space and the disk.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      - alert: SluiceLedgerUnwrittenDropped
        expr: >-
          increase(sluice_ledger_dropped_unwritten_ledgers_total[5m]) > 0
          or sluice_ledger_dropped_unwritten_ledgers_total > 0 and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanize }} ledgers on {{ $labels.instance }} were deleted before they were written to disk"
          description: >-
            Subscribers that are not live miss them. The disk is too slow or full, and backlog_bytes is used up. First
            check the disk.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      # Half of the default backlog_bytes of 1 GiB.
      - alert: SluiceLedgerDiskBehind
        expr: min_over_time(sluice_ledger_unwritten_bytes[1m]) > 512 * 1024 * 1024
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize1024 }}B of ledgers wait for the disk on {{ $labels.instance }}"
          description: >-
            Nothing is lost yet. Above backlog_bytes the oldest of them are deleted before they are written. First
            check what else uses the disk.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#disk-full

      # For sync = "1s". Remove this rule if it is "seal": then a complete segment is not yet durable.
      - alert: SluiceLedgerNotDurable
        expr: sluice_ledger_latest_sequence - sluice_ledger_durable_sequence > 60 and sluice_ledger_durable_sequence > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the last {{ $value }} ledgers on {{ $labels.instance }} are not safe on disk"
          description: >-
            A power failure would lose them. First check the disk: syncs fail or take too long.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-failing-disk

      # A relay has 15 minutes to fill a gap.
      - alert: SluiceLedgerGap
        expr: sluice_ledger_gaps > 0 or sluice_ledger_unserved_segments > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "stored ledgers on {{ $labels.instance }} are missing, damaged or set aside"
          description: >-
            Clients cannot read these ledgers here. First check which they are, with "sluice ledger gaps". Then import
            them from another server, a backup or a data lake.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#no-ledgers

      - alert: SluiceLedgerCertificateExpires
        expr: sluice_ledger_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the TLS certificate of {{ $labels.instance }} ends within 14 days, or has ended"
          description: >-
            Clients refuse an expired certificate. First check that its file was renewed, then reload sluice.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#refused-connections

      - alert: SluiceLedgerDiskLies
        expr: >-
          increase(sluice_ledger_damaged_reads_total[5m]) + increase(sluice_ledger_lost_ledgers_total[5m]) > 0
          or sluice_ledger_damaged_reads_total + sluice_ledger_lost_ledgers_total > 0
            and on (instance) time() - sluice_process_start_time_seconds < 300
        labels: {severity: critical}
        annotations:
          summary: "stored ledgers on {{ $labels.instance }} are damaged"
          description: >-
            The disk returned other bytes than were written. sluice sent none of them, so subscribers that need these
            ledgers miss them. First check the disk's own counters (smartctl), and replace it if they show errors.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-failing-disk

      - alert: SluiceSubscribersBehind
        expr: sluice_ledger_subscribers - sluice_ledger_live_subscribers > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} subscribers of {{ $labels.instance }} have been behind for 10 minutes"
          description: >-
            They receive stored ledgers, not live ones. A subscriber that is behind sluice_ledger_oldest_sequence is
            disconnected with code 4001 and misses ledgers. First check the network path and the load of these
            subscribers. sluice_ledger_slowest_bytes_per_second has the speed of the slowest live subscriber.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lagging-subscriber

      - alert: SluiceSubscriberFallsOut
        expr: >-
          sluice_ledger_subscriber_slowest_lag_ledgers
          > 0.8 * (sluice_ledger_latest_sequence - sluice_ledger_oldest_sequence + 1)
          and sluice_ledger_subscriber_slowest_lag_ledgers > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a subscriber of {{ $labels.instance }} is {{ $value | humanize }} ledgers behind, almost as many as are stored"
          description: >-
            When its next ledger is deleted, it is disconnected with code 4001 and misses ledgers. First raise
            retention to gain time, then find out why the subscriber is slow.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lagging-subscriber

      - alert: SluiceSubscribersOvertaken
        expr: increase(sluice_ledger_live_abandons_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "subscribers of {{ $labels.instance }} are too slow for live delivery"
          description: >-
            This happened {{ $value | humanize }} times in 5 minutes. No ledger is missing: the subscriber gets it
            again from the disk, but later. First check the network path to the slow subscribers.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lagging-subscriber

      - alert: SluiceSubscribersFrozen
        expr: increase(sluice_ledger_write_timeouts_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} subscribers of {{ $labels.instance }} read nothing for too long and were disconnected"
          description: >-
            They can connect again and continue with their next ledger. First check whether the subscriber's program
            hangs, then its network link.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#lagging-subscriber

      - alert: SluiceSubscribersRefused
        expr: >-
          sum by (instance, reason) (increase(
            sluice_ledger_refused_connections_total{reason=~"connections|subscribers|address_connections|address_subscribers|token|tls"}[5m]
          )) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections ({{ $labels.reason }})"
          description: >-
            {{ $value | humanize }} clients were refused in 5 minutes and receive no ledgers. First look at the reason
            in the title: a limit is too low, or a token or certificate is wrong. If no subscriber of yours is
            missing, an unknown client tries to connect.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#refused-connections

      - alert: SluiceLedgerCoresBehind
        expr: >-
          rate(sluice_ledger_source_waits_total[5m]) > 1
          or
          rate(sluice_ledger_source_raw_fallbacks_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "the ledger server on {{ $labels.instance }} is too slow"
          description: >-
            Ledgers arrive later, or uncompressed; none is lost. First check sluice_ledger_source_waits_total. If it
            rises, the source waits for the fan-out: set source_core. If not, the encoders are too slow: use more
            encoder_cores or a lower compress_level.
          runbook: /usr/share/doc/sluice/docs/troubleshoot.md#a-slow-core
