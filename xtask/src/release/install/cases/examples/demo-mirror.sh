example demo-mirror
producer /dev/shm/far
peer serve sluice ring serve /dev/shm/far --bind 10.77.0.1:7400 --udp 7403 --insecure
start
same_records /dev/shm/far /dev/shm/sluice-demo-mirror
eventually 'counted sluice_ring_mirror_datagrams_total'
