# Its store is outside the service's own folder. On this host the feed has two parts, and the second one is also served.
example capture-100g
cat >>$CONFIG <<END
[[ring.serve]]
name = "opra-1"
core = "c0"
ring = "/dev/shm/opra/part-1-of-2"
bind = "10.0.0.5:7400"
multicast = "239.255.0.1:7401"
interface = "10.0.0.5"
insecure = true
END
install -d -o sluice -g sluice -m 750 /data/opra
drop_in 20-capture
sed -i 's/enp65s0f0/ens1f0np0/; s/enp65s0f1/ens2f0np0/; s|/data/sluice|/data/opra|' $DROP_INS/20-capture.conf
start
protocol=opra
send ens1f0np0 233.252.0.1:11101 ens2f0np0 233.252.0.101:12101 ens1f0np0 233.252.0.96:11196 ens2f0np0 233.252.0.196:12196
stored /data/opra/part-0
stored /data/opra/part-1
mirrored /dev/shm/opra/part-1-of-2 10.0.0.5:7400 --iface 10.0.0.7
