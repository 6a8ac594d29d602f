example demo
sed -i 's/^zero_copy = .*/through = "libpcap"/' $CONFIG
# The release has no libpcap, so it must name the build that has.
if ! grep -q pcap_activate /usr/bin/sluice; then
    sluice check $CONFIG 2>&1 | grep 'build with --features libpcap'
    exit
fi
start
send sluice-a 239.192.0.1:10378
stored /var/lib/sluice/store
