example two-venues
start
protocol=moldudp64
send eth1 239.192.1.1:26477 eth2 239.192.2.1:26477
stored /var/lib/sluice/main
# Each message of CME has its own packet, and the ring has only 64 frames.
sluice feed generate --protocol cme-mdp3 --messages $MESSAGES --group 239.192.1.2 --port 14310 --out cme.pcapng
sluice store export cme.pcapng --protocol cme-mdp3 --sequence 1..40 --out few.pcap
play few.pcap eth1
stop
test "$(sluice store query /var/lib/sluice/main --stream cme-mdp3 --partial | grep -c ,message,)" = 40
