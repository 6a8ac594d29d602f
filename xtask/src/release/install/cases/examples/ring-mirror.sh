example ring-mirror
drop_in 20-ring
producer /dev/shm/far
peer serve sluice ring serve /dev/shm/far --bind 10.0.0.5:7400 --multicast 239.255.0.1:7401 --iface 10.0.0.5 --insecure
start
same_records /dev/shm/far /dev/shm/ticks
test "$(stat -c '%U:%G %a' /dev/shm/ticks)" = 'sluice:sluice 660'
eventually 'counted sluice_ring_mirror_datagrams_total'
