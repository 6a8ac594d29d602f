example two-venues
start
protocol=moldudp64
send eth1 239.192.1.1:26477 eth2 239.192.2.1:26477
stored /var/lib/sluice/main
# Each message of CME has its own packet, and the ring has 64 frames.
MESSAGES=40
protocol=cme-mdp3
send eth1 239.192.1.2:14310 eth2 239.192.2.2:15310
stop
sluice store query /var/lib/sluice/main --stream cme-mdp3 --partial | grep -c ,message,
