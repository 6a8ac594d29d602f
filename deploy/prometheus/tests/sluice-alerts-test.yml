# Run: promtool test rules sluice-alerts-test.yml
#
# Each value of the label "instance" is one case of 20 minutes. If its first word is the name of an alert, that alert must fire.
# No other alert may fire, except SluiceRestarted. A new alert needs only its series here.
# Values are 15 s apart: "0x39 5x40" rises from 0 to 5 after 10 minutes, and "stale" is a failed scrape.

rule_files: [../sluice-alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    promql_expr_test:
      # The cases whose alert did not fire.
      - expr: >-
          label_replace(
            max_over_time(group by (instance) ({instance=~"Sluice.*"})[20m:1m]), "alertname", "$1", "instance", "([^ ]*).*"
          ) unless on (instance, alertname) count_over_time(ALERTS{alertstate="firing"}[20m])
        eval_time: 20m
        exp_samples: []
      # The alerts that fired in another case.
      - expr: >-
          count_over_time(ALERTS{alertstate="firing",alertname!="SluiceRestarted"}[20m])
          unless on (instance, alertname)
          label_replace(group by (instance) (count_over_time(ALERTS[20m])), "alertname", "$1", "instance", "([^ ]*).*")
        eval_time: 20m
        exp_samples: []
    input_series:
      # Process
      - {series: 'up{instance="SluiceDown",job="sluice"}', values: '1x9 0x70'}
      - {series: 'sluice_health_healthy{instance="SluiceUnhealthy"}', values: '1x9 0x70'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceRestarted"}', values: '0x39 595x40'}
      - {series: 'sluice_core_round_age_seconds{instance="SluiceCoreStalls"}', values: '0x9 3 0x69'}
      - {series: 'sluice_health_reasons{instance="SluiceCoreUnpinned",reason="core_unpinned"}', values: '0x9 1x70'}
      - {series: 'sluice_process_open_descriptors{instance="SluiceDescriptorsUsedUp"}', values: '900x80'}
      - {series: 'sluice_process_allowed_descriptors{instance="SluiceDescriptorsUsedUp"}', values: '1024x80'}
      - {series: 'sluice_log_lost_lines_total{instance="SluiceLogIncomplete"}', values: '0x39 5x40'}
      - {series: 'sluice_report_failed_writes_total{instance="SluiceReportNotWritten"}', values: '0x39 5x40'}
      # Capture
      - {series: 'sluice_capture_frames_total{instance="SluiceNoPackets",source="a"}', values: '0+9x9 81x70'}
      - {series: 'sluice_capture_frames_total{instance="SluiceNoPackets after the opening of one feed",source="a"}', values: '0x80'}
      - {series: 'sluice_capture_side_messages_total{instance="SluiceNoPackets after the opening of one feed",feed="f",queue="a:0"}', values: '0x80'}
      - {series: 'sluice_capture_side_messages_total{instance="SluiceNoPackets after the opening of one feed",feed="g",queue="a:0"}', values: '0x80'}
      - {series: 'sluice_capture_feed_open{instance="SluiceNoPackets after the opening of one feed",feed="f"}', values: '0x39 1x40'}
      - {series: 'sluice_capture_feed_open{instance="SluiceNoPackets after the opening of one feed",feed="g"}', values: '0x80'}
      - {series: 'sluice_capture_link_up{instance="SluiceLinkDown"}', values: '1x9 0x70'}
      - {series: 'sluice_capture_interface_lost{instance="SluiceInterfaceLost"}', values: '0x9 1x70'}
      - {series: 'sluice_capture_link_changes_total{instance="SluiceLinkFlaps"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_xdp_frames_total{instance="SluiceNothingRedirected",reason="passed"}', values: '0+9000x80'}
      - {series: 'sluice_capture_xdp_frames_total{instance="SluiceNothingRedirected",reason="redirected"}', values: '0x80'}
      - {series: 'sluice_capture_xdp_frames_total{instance="SluiceQueueWithoutSocket",reason="no_socket"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_host_lost_frames_total{instance="SluiceFeedIsFragmented",reason="fragment"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_host_lost_frames_total{instance="SluiceFramesSpoilt",reason="cut"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_raw_only_frames_total{instance="SluiceFramesAreNoSegments"}', values: '0+90x80'}
      - {series: 'sluice_capture_unattributed_messages_total{instance="SluiceStreamsUsedUp",reason="limit"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_side_live{instance="SluiceSideSilent",side="A"}', values: '1x80'}
      - {series: 'sluice_capture_side_live{instance="SluiceSideSilent",side="B"}', values: '1x9 0x70'}
      - {series: 'sluice_capture_group_silent{instance="SluiceGroupSilent"}', values: '0x9 1x70'}
      - {series: 'sluice_capture_lead_sum_seconds{instance="SluiceLeadChanged"}', values: '0+0.01x39 0.39-10x40'}
      - {series: 'sluice_capture_lead_packets{instance="SluiceLeadChanged"}', values: '0+1000x80'}
      - {series: 'sluice_capture_lead_sum_seconds{instance="a steady lead"}', values: '0+10x80'}
      - {series: 'sluice_capture_lead_packets{instance="a steady lead"}', values: '0+1000x80'}
      - {series: 'sluice_capture_lead_sum_seconds{instance="a steady lead and a restart"}', values: '9000+10x39 0+10x40'}
      - {series: 'sluice_capture_lead_packets{instance="a steady lead and a restart"}', values: '900000+1000x39 0+1000x40'}
      - {series: 'sluice_capture_lead_sum_seconds{instance="one late burst"}', values: '0x39 50x40'}
      - {series: 'sluice_capture_lead_packets{instance="one late burst"}', values: '0+1000x80'}
      - {series: 'sluice_capture_side_weak{instance="SluiceSideWeak"}', values: '0x9 1x70'}
      - {series: 'sluice_capture_side_lost_messages{instance="SluiceSideLoses"}', values: '0+5x80'}
      - {series: 'sluice_capture_frontier_messages_total{instance="SluiceSideLoses"}', values: '0+1000x80'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="SluiceMessagesLost"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="SluiceMessagesLost"}', values: '0x80'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="SluiceMessagesLost in a restart"}', values: '1516x39 1080x40'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="SluiceMessagesLost in a restart"}', values: '0x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceMessagesLost in a restart"}', values: '-900x39 595x40'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="SluiceMessagesLost in a long stop"}', values: '5x9 stale _x39 5x30'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="SluiceMessagesLost in a long stop"}', values: '0x9 stale _x39 0x30'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceMessagesLost in a long stop"}', values: '-900x9 stale _x39 745x30'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="SluiceMessagesLost while scrapes fail"}', values: '5x9 stale _x39 6x30'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="SluiceMessagesLost while scrapes fail"}', values: '0x9 stale _x39 0x30'}
      - {series: 'sluice_capture_ring_missed_messages_total{instance="SluiceRingMissedMessages"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_unplaced_packets_total{instance="SluicePacketsRefused",reason="sender"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_recover_server_failing{instance="SluiceRecoverFails"}', values: '1x80'}
      - {series: 'sluice_capture_rx_dropped_frames_total{instance="SluiceFramesDropped"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_rx_ring_full_frames_total{instance="SluiceFramesDropped"}', values: '0x80'}
      - {series: 'sluice_capture_link_full_frames_total{instance="SluiceFramesDropped"}', values: '0x80'}
      - {series: 'sluice_capture_nic_missed_frames_total{instance="SluiceNicMissesFrames"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_fill_ring_empty_total{instance="SluiceFillRingEmpty"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_zero_copy{instance="SluiceZeroCopyLost"}', values: '1x9 0x70'}
      - {series: 'sluice_capture_conservation_residue{instance="SluiceBooksDoNotBalance"}', values: '0x9 3x70'}
      - {series: 'sluice_capture_frames_total{instance="SluiceBooksDoNotBalance"}', values: '0+15x80'}
      - {series: 'sluice_capture_lost_raw_frames_total{instance="SluiceRawFramesLost"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_publish_refused_messages_total{instance="SluicePublishRefused"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_rejected_messages_total{instance="SluiceSegmentsRejected"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_lost_unplaced_packets_total{instance="SluiceUnplacedLost"}', values: '0x39 5x40'}
      # Clock
      - {series: 'sluice_clock_steps_total{instance="SluiceClockStepped"}', values: '0x39 5x40'}
      - {series: 'sluice_clock_synchronized{instance="SluiceClockNotKept"}', values: '0x80'}
      - {series: 'sluice_clock_readable{instance="SluiceClockUnreadable"}', values: '0x80'}
      - {series: 'sluice_capture_nic_clock_distance_seconds{instance="SluiceNicClockFar"}', values: '0x39 -0.4x40'}
      - {series: 'sluice_capture_nic_clock_distance_seconds{instance="a NIC beside a host with NTP"}', values: '0.002x80'}
      - {series: 'sluice_capture_unstamped_frames_total{instance="SluiceUnstamped"}', values: '0x39 5x40'}
      # Store
      - {series: 'sluice_store_last_day_age_seconds{instance="SluiceDayIncomplete",verdict="incomplete"}', values: '43000+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="SluiceDayIncomplete without a proof",verdict="not_proved"}', values: '43000+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="SluiceDayIncomplete without a disk",verdict="unknown"}', values: '43000+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="the nightly job has just begun",verdict="incomplete"}', values: '33300+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="a clean day",verdict="complete"}', values: '50000+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="a day without its end mark yet",verdict="not_over"}', values: '50000+15x80'}
      - {series: 'sluice_store_last_day_age_seconds{instance="a new store",verdict="before_store"}', values: '50000+15x80'}
      - {series: 'sluice_store_full{instance="SluiceStoreFull"}', values: '1x80'}
      - {series: 'sluice_store_free_bytes{instance="SluiceStoreFillsUp"}', values: '4x80'}
      - {series: 'sluice_store_total_bytes{instance="SluiceStoreFillsUp"}', values: '100x80'}
      - {series: 'sluice_store_lost_records_total{instance="SluiceStoreLoses"}', values: '0x39 5x40'}
      - {series: 'sluice_capture_not_handed_messages_total{instance="SluiceStoreNotReached"}', values: '0x39 5x40'}
      - {series: 'sluice_store_failed_blocks_total{instance="SluiceStoreWritesFail"}', values: '0x80'}
      - {series: 'sluice_store_failed_syncs_total{instance="SluiceStoreWritesFail"}', values: '0x39 5x40'}
      - {series: 'sluice_store_failed_seals_total{instance="SluiceStoreWritesFail"}', values: '0x80'}
      - {series: 'sluice_store_durable_records{instance="SluiceStoreNotDurable"}', values: '7x80'}
      - {series: 'sluice_store_stored_records_total{instance="SluiceStoreNotDurable"}', values: '7+9x80'}
      - {series: 'sluice_store_free_blocks{instance="SluiceStoreBehind"}', values: '0x80'}
      - {series: 'sluice_store_covered_seconds{instance="SluiceStoreShort"}', values: '20x80'}
      - {series: 'sluice_store_short{instance="SluiceStoreShort"}', values: '1x80'}
      - {series: 'sluice_store_covered_seconds{instance="SluiceStoreShrinks"}', values: '9000x39 900x40'}
      - {series: 'sluice_store_deleted_segments_total{instance="SluiceStoreShrinks",reason="free"}', values: '0x39 5x40'}
      - {series: 'sluice_store_destination_waiting_segments{instance="SluiceDeliveryFails"}', values: '3x80'}
      - {series: 'sluice_store_destination_failing{instance="SluiceDeliveryFails"}', values: '1x80'}
      - {series: 'sluice_store_destination_oldest_waiting_seconds{instance="SluiceDeliveryLate"}', values: '900+15x80'}
      - {series: 'sluice_store_destination_late{instance="SluiceDeliveryLate"}', values: '1x80'}
      - {series: 'sluice_store_missed_segments_total{instance="SluiceSegmentsNotDelivered"}', values: '0x39 5x40'}
      - {series: 'sluice_store_destination_lost_segments_total{instance="SluiceArchiveLostSegments"}', values: '0x39 5x40'}
      - {series: 'sluice_store_destination_resending_stopped{instance="SluiceArchiveKeepsLosing"}', values: '1x80'}
      # Ring
      - {series: 'sluice_ring_mirror_live{instance="SluiceMirrorNotLive"}', values: '0x80'}
      - {series: 'sluice_ring_mirror_source_silent{instance="SluiceMirrorSourceSilent"}', values: '1x80'}
      - {series: 'sluice_ring_mirror_source_producer_gone{instance="SluiceMirrorProducerGone"}', values: '1x80'}
      - {series: 'sluice_ring_mirror_lag_records{instance="SluiceMirrorLags"}', values: '40000x80'}
      - {series: 'sluice_ring_mirror_gap_records_total{instance="SluiceMirrorLost"}', values: '0x39 5x40'}
      - {series: 'sluice_ring_mirror_datagram_age_seconds{instance="SluiceMirrorWithoutDatagrams"}', values: '0+15x80'}
      - {series: 'sluice_ring_mirror_heartbeat_age_seconds{instance="SluiceMirrorWithoutDatagrams"}', values: '1x80'}
      - {series: 'sluice_ring_mirror_fallback{instance="SluiceMirrorWithoutDatagrams on a narrow link"}', values: '0x39 1x40'}
      - {series: 'sluice_ring_mirror_fallback{instance="one short fall-back"}', values: '0x39 1 1 0x38'}
      - {series: 'sluice_ring_mirror_foreign_datagrams_total{instance="SluiceMirrorStrangers"}', values: '0+1x80'}
      - {series: 'sluice_ring_mirror_malformed_datagrams_total{instance="SluiceMirrorStrangers"}', values: '0x80'}
      - {series: 'sluice_ring_mirror_forged_datagrams_total{instance="SluiceMirrorStrangers"}', values: '0x80'}
      - {series: 'sluice_ring_mirror_conflicting_datagrams_total{instance="SluiceMirrorStrangers"}', values: '0x80'}
      - {series: 'sluice_ring_serve_attached{instance="SluiceServeWithoutRing"}', values: '0x80'}
      - {series: 'sluice_ring_serve_failed_datagrams_total{instance="SluiceServeLosesDatagrams"}', values: '0+1x80'}
      - {series: 'sluice_ring_serve_gaps_total{instance="SluiceServeOvertakesMirrors"}', values: '0x39 5x40'}
      - {series: 'sluice_ring_published_slowest_reader_lag_records{instance="SluiceRingReaderLags"}', values: '40000x80'}
      - {series: 'sluice_ring_serve_unauthenticated_connections_total{instance="SluiceServeStrangers"}', values: '0x39 5x40'}
      - {series: 'sluice_ring_serve_delayed_naks_total{instance="SluiceServeRepairsThrottled"}', values: '0+90x80'}
      # Ledger
      - {series: 'sluice_ledger_latest_sequence{instance="SluiceLedgerStandsStill"}', values: '1+3x9 28x70'}
      - {series: 'sluice_ledger_node_failed{instance="SluiceLedgerNodeFailed",reason="old_program"}', values: '0x9 1x70'}
      - {series: 'sluice_health_reasons{instance="SluiceLedgerNotBegun",reason="ledger_not_begun"}', values: '1x80'}
      - {series: 'sluice_health_reasons{instance="a short catch-up",reason="ledger_not_begun"}', values: '1x40 0x39'}
      - {series: 'sluice_ledger_relay_connected{instance="SluiceLedgerUpstreamLost"}', values: '0x80'}
      - {series: 'sluice_ledger_relay_gaps_total{instance="SluiceLedgerRelayGap"}', values: '0x39 5x40'}
      - {series: 'sluice_ledger_failed_writes_total{instance="SluiceLedgerDiskFails"}', values: '0x39 5x40'}
      - {series: 'sluice_ledger_dropped_unwritten_ledgers_total{instance="SluiceLedgerUnwrittenDropped"}', values: '0x39 5x40'}
      - {series: 'sluice_ledger_unwritten_bytes{instance="SluiceLedgerDiskBehind"}', values: '600000000x80'}
      - {series: 'sluice_ledger_latest_sequence{instance="SluiceLedgerNotDurable"}', values: '1+3x80'}
      - {series: 'sluice_ledger_durable_sequence{instance="SluiceLedgerNotDurable"}', values: '1x80'}
      - {series: 'sluice_ledger_damaged_reads_total{instance="SluiceLedgerDiskLies"}', values: '0x39 5x40'}
      - {series: 'sluice_ledger_lost_ledgers_total{instance="SluiceLedgerDiskLies"}', values: '0x80'}
      - {series: 'sluice_ledger_subscribers{instance="SluiceSubscribersBehind"}', values: '3x80'}
      - {series: 'sluice_ledger_live_subscribers{instance="SluiceSubscribersBehind"}', values: '2x80'}
      - {series: 'sluice_ledger_subscriber_slowest_lag_ledgers{instance="SluiceSubscriberFallsOut"}', values: '90x80'}
      - {series: 'sluice_ledger_latest_sequence{instance="SluiceSubscriberFallsOut"}', values: '100+3x80'}
      - {series: 'sluice_ledger_oldest_sequence{instance="SluiceSubscriberFallsOut"}', values: '1+3x80'}
      - {series: 'sluice_ledger_live_abandons_total{instance="SluiceSubscribersOvertaken"}', values: '0+1x80'}
      - {series: 'sluice_ledger_write_timeouts_total{instance="SluiceSubscribersFrozen"}', values: '0x39 5x40'}
      - {series: 'sluice_ledger_refused_connections_total{instance="SluiceSubscribersRefused",reason="token"}', values: '0+1x80'}
      - {series: 'sluice_ledger_gaps{instance="SluiceLedgerGap"}', values: '0x9 1x70'}
      - {series: 'sluice_ledger_unserved_segments{instance="SluiceLedgerGap for another history"}', values: '2x80'}
      - {series: 'sluice_ledger_gaps{instance="a gap that a relay fills"}', values: '0x9 1x10 0x59'}
      - {series: 'sluice_ledger_certificate_expiry_seconds{instance="SluiceLedgerCertificateExpires"}', values: '1210000x80'}
      - {series: 'sluice_ledger_certificate_expiry_seconds{instance="a certificate with 15 days"}', values: '1296000x80'}
      - {series: 'sluice_ledger_source_waits_total{instance="SluiceLedgerCoresBehind"}', values: '0+90x80'}
      # Losses before the first scrape of a process
      - {series: 'sluice_capture_xdp_frames_total{instance="SluiceQueueWithoutSocket at the start",reason="no_socket"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceQueueWithoutSocket at the start"}', values: '0x80'}
      - {series: 'sluice_capture_host_lost_frames_total{instance="SluiceFeedIsFragmented at the start",reason="fragment"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceFeedIsFragmented at the start"}', values: '0x80'}
      - {series: 'sluice_capture_host_lost_frames_total{instance="SluiceFramesSpoilt at the start",reason="cut"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceFramesSpoilt at the start"}', values: '0x80'}
      - {series: 'sluice_capture_unattributed_messages_total{instance="SluiceStreamsUsedUp at the start",reason="limit"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceStreamsUsedUp at the start"}', values: '0x80'}
      - {series: 'sluice_capture_ring_missed_messages_total{instance="SluiceRingMissedMessages at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceRingMissedMessages at the start"}', values: '0x80'}
      - {series: 'sluice_capture_rx_dropped_frames_total{instance="SluiceFramesDropped at the start"}', values: '5x80'}
      - {series: 'sluice_capture_rx_ring_full_frames_total{instance="SluiceFramesDropped at the start"}', values: '0x80'}
      - {series: 'sluice_capture_link_full_frames_total{instance="SluiceFramesDropped at the start"}', values: '0x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceFramesDropped at the start"}', values: '0x80'}
      - {series: 'sluice_capture_nic_missed_frames_total{instance="SluiceNicMissesFrames at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceNicMissesFrames at the start"}', values: '0x80'}
      - {series: 'sluice_capture_lost_raw_frames_total{instance="SluiceRawFramesLost at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceRawFramesLost at the start"}', values: '0x80'}
      - {series: 'sluice_capture_publish_refused_messages_total{instance="SluicePublishRefused at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluicePublishRefused at the start"}', values: '0x80'}
      - {series: 'sluice_capture_rejected_messages_total{instance="SluiceSegmentsRejected at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceSegmentsRejected at the start"}', values: '0x80'}
      - {series: 'sluice_capture_lost_unplaced_packets_total{instance="SluiceUnplacedLost at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceUnplacedLost at the start"}', values: '0x80'}
      - {series: 'sluice_store_lost_records_total{instance="SluiceStoreLoses at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceStoreLoses at the start"}', values: '0x80'}
      - {series: 'sluice_capture_not_handed_messages_total{instance="SluiceStoreNotReached at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceStoreNotReached at the start"}', values: '0x80'}
      - {series: 'sluice_store_failed_blocks_total{instance="SluiceStoreWritesFail at the start"}', values: '0x80'}
      - {series: 'sluice_store_failed_syncs_total{instance="SluiceStoreWritesFail at the start"}', values: '5x80'}
      - {series: 'sluice_store_failed_seals_total{instance="SluiceStoreWritesFail at the start"}', values: '0x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceStoreWritesFail at the start"}', values: '0x80'}
      - {series: 'sluice_store_missed_segments_total{instance="SluiceSegmentsNotDelivered at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceSegmentsNotDelivered at the start"}', values: '0x80'}
      - {series: 'sluice_store_destination_lost_segments_total{instance="SluiceArchiveLostSegments at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceArchiveLostSegments at the start"}', values: '0x80'}
      - {series: 'sluice_ring_mirror_gap_records_total{instance="SluiceMirrorLost at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceMirrorLost at the start"}', values: '0x80'}
      - {series: 'sluice_ring_serve_gaps_total{instance="SluiceServeOvertakesMirrors at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceServeOvertakesMirrors at the start"}', values: '0x80'}
      - {series: 'sluice_ledger_relay_gaps_total{instance="SluiceLedgerRelayGap at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceLedgerRelayGap at the start"}', values: '0x80'}
      - {series: 'sluice_ledger_failed_writes_total{instance="SluiceLedgerDiskFails at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceLedgerDiskFails at the start"}', values: '0x80'}
      - {series: 'sluice_ledger_dropped_unwritten_ledgers_total{instance="SluiceLedgerUnwrittenDropped at the start"}', values: '5x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceLedgerUnwrittenDropped at the start"}', values: '0x80'}
      - {series: 'sluice_ledger_damaged_reads_total{instance="SluiceLedgerDiskLies at the start"}', values: '5x80'}
      - {series: 'sluice_ledger_lost_ledgers_total{instance="SluiceLedgerDiskLies at the start"}', values: '0x80'}
      - {series: 'sluice_process_start_time_seconds{instance="SluiceLedgerDiskLies at the start"}', values: '0x80'}
      # No alert
      - {series: 'sluice_capture_feed_open{instance="ended",feed="f"}', values: '1x80'}
      - {series: 'sluice_capture_side_ended{instance="ended",feed="f",side="A"}', values: '0x9 1x70'}
      - {series: 'sluice_capture_side_messages_total{instance="ended",feed="f",side="A",queue="a:0"}', values: '0+9x9 81x70'}
      - {series: 'sluice_capture_frames_total{instance="ended",source="a"}', values: '0+9x9 81x70'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="old loss and failed scrape"}', values: '500x29 stale 500x49'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="old loss and failed scrape"}', values: '0x29 stale 0x49'}
      - {series: 'sluice_store_lost_records_total{instance="old loss and failed scrape"}', values: '500x29 stale 500x49'}
      - {series: 'sluice_process_start_time_seconds{instance="old loss and failed scrape"}', values: '-900x29 stale -900x49'}
      - {series: 'sluice_capture_feed_lost_messages_total{instance="late copy"}', values: '500x39 506x40'}
      - {series: 'sluice_capture_feed_late_fill_messages_total{instance="late copy"}', values: '0x40 6x39'}
      - {series: 'sluice_capture_side_weak{instance="one burst"}', values: '0x9 1x4 0x65'}
      - {series: 'sluice_health_healthy{instance="start"}', values: '0 stale 1x78'}
      - {series: 'sluice_capture_conservation_residue{instance="start"}', values: '3x3 0x76'}
      - {series: 'sluice_capture_frames_total{instance="start"}', values: '0+15x80'}
      - {series: 'sluice_process_start_time_seconds{instance="start"}', values: '0 stale 0x78'}
      - {series: 'sluice_capture_frames_total{instance="no requests",source="requests of f"}', values: '0x80'}
      - {series: 'sluice_capture_feed_open{instance="night",feed="f"}', values: '0x19 stale _x5 0x33 1x20'}
      - {series: 'sluice_capture_side_messages_total{instance="night",feed="f",queue="a:0"}', values: '0x19 stale _x5 0x34 0+9x19'}
      - {series: 'sluice_capture_frames_total{instance="night",source="a"}', values: '0x19 stale _x5 0x34 0+9x19'}
      - {series: 'sluice_capture_xdp_frames_total{instance="night",interface="a",reason="passed"}', values: '0+9000x80'}
      - {series: 'sluice_capture_xdp_frames_total{instance="night",interface="a",reason="redirected"}', values: '0x60 0+9x19'}
