example ring-hub
drop_in 20-ring
far_ring
start
same_records /dev/shm/far /dev/shm/ticks
mirrored /dev/shm/ticks 10.0.0.5:7400 --unicast --key-file $SITE/token
eventually 'counted sluice_ring_serve_datagram_records_total'
eventually 'counted sluice_ring_mirror_datagrams_total'
