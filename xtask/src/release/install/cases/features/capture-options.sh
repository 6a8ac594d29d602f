# Busy polling, promiscuous mode, a ring on a NUMA node, and requests for lost messages.
cat >$CONFIG <<END
core = [{ name = "one", cpu = $(first_cpu), idle = "spin" }]
interface = [{ name = "eth1", cores = ["one"], ring = 256, busy_poll = true, promiscuous = "on" }]
store = [{ name = "main", path = "main", core = "one", segment = "64MiB", block = "256KiB", blocks_in_flight = 8 }]
[[feed]]
name = "itch"
protocol = "moldudp64"
core = "one"
store = "main"
link = 64
hold = "1min"
publish = "/dev/shm/itch"
publish_arena = "4MiB"
publish_numa_node = 0
recover = { server = "10.0.0.9:17000" }
side = [{ name = "A", interface = "eth1", groups = ["239.192.0.1:10378"] }]
END
sluice feed generate --protocol moldudp64 --messages $MESSAGES --out all.pcapng
sluice feed split all.pcapng --out-dir lossy --loss-a 20%
store_of $PWD/all.pcapng moldudp64 $PWD/all
peer answer sluice feed answer all --listen 10.0.0.9:17000 --insecure
start
play lossy/a.pcap eth1
stored /var/lib/sluice/main
counted sluice_capture_recover_messages_total
test $(($(cat /sys/class/net/eth1/flags) & 0x100)) != 0
grep 'bind:0 file=/dev/shm/itch' /proc/$(systemctl show --property=MainPID --value sluice)/numa_maps
