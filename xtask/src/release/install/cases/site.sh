# The tools of the cases. They run as root in the booted system. cases.rs makes the network, and the first files in $SITE.
# Programs that stand for other hosts are units with the name peer-*.
SITE=/srv/site
CONFIG=/etc/sluice/sluice.toml
DROP_INS=/etc/systemd/system/sluice.service.d
TOKEN=a-token-for-this-test-only
# Messages that `send` sends. A ring of 64 frames holds their packets, so a slow host loses none.
MESSAGES=100

# Every command of sluice ends, so that a fault cannot hang the test.
sluice() { timeout 120 /usr/bin/sluice "$@"; }

build_site() {
    mv /var/lib/sluice $SITE/former-state
    cp --archive $CONFIG $SITE/former-config
    mkdir -p $SITE/bucket /etc/ssl/certs
    printf '127.0.0.1 localhost bucket.example\n10.0.0.9 source.example core.example.net\n' >/etc/hosts
    cp $SITE/old.crt /etc/ssl/certs/ca-certificates.crt
    echo $TOKEN >$SITE/token
    # The producer has records for five minutes.
    sluice feed generate --protocol tops --messages 15k --out $SITE/ticks.pcapng
    store_of $SITE/ticks.pcapng iex-tp $SITE/ticks
    chmod -R a+rX $SITE/ticks $SITE/ledgers.xdr
    chmod a+rx $SITE
}

leave_site() {
    begin
    systemctl daemon-reload
    mv $SITE/former-state /var/lib/sluice
    mv $SITE/former-config $CONFIG
}

# Removes what the case before has left.
begin() {
    rm -rf /var/lib/sluice /data /dev/shm/* $DROP_INS /etc/sluice/*.key /etc/sluice/*token* /run/case
    mkdir -p $DROP_INS /run/case
    cd /run/case
    systemctl reset-failed
}

finish() {
    stop
    systemctl stop 'peer-*'
}

# The service must never have failed. A second call finds the same.
stop() {
    test "$(systemctl show --property=NRestarts --value sluice)" = 0
    systemctl stop sluice
    test "$(systemctl show --property=Result --value sluice)" = success
    sluice stat --from /run/sluice/last-status.json >/dev/null
}

# usage: example NAME. Installs the fitted example as the configuration.
example() { install -m 640 -g sluice $SITE/$1.toml $CONFIG; }

# usage: drop_in NAME
drop_in() { cp /usr/share/sluice/sluice.service.d/$1.conf.example $DROP_INS/$1.conf; }

# usage: secret FILE NAME. The package's rule must make it readable for the service, and not for a reader of rings.
secret() {
    install -m 640 -g sluice $1 /etc/sluice/$2
    systemd-tmpfiles --create sluice.conf
    runuser -u nobody -g sluice -- test ! -r /etc/sluice/$2
}

start() {
    systemctl daemon-reload
    systemctl start sluice
}

# usage: peer NAME [OPTION...] COMMAND...
peer() {
    name=$1 && shift
    systemd-run --quiet --collect --unit=peer-$name --working-directory=/run/case "$@"
}

# usage: metric NAME. Prints the sum over all labels. A minimal Debian has no curl.
metric() {
    bash -c 'exec 3<>/dev/tcp/127.0.0.1/9480 && printf "GET /metrics HTTP/1.0\r\n\r\n" >&3 && cat <&3' |
        awk "/^$1[{ ]/ { sum += \$NF } END { print sum + 0 }"
}

counted() { test "$(metric $1)" -gt 0; }

# --- Feeds

# usage: store_of CAPTURE PROTOCOL STORE
store_of() {
    cat >$3.toml <<END
core = [{ name = "one", cpu = $(first_cpu) }]
feed = [{ name = "f", protocol = "$2", core = "one", store = "s", side = [{ name = "A", source = "file", file = "$1", core = "one" }] }]
store = [{ name = "s", path = "$3", core = "one", segment = "64MiB" }]
END
    sluice run $3.toml
}

first_cpu() { sed -n 's/^cpu = //p' $SITE/first-start.toml; }

# usage: play CAPTURE INTERFACE. Waits until the service has taken all frames.
play() {
    taken=$(metric sluice_capture_frames_total)
    sluice feed play $1 --interface far-$2 --flat-out --json >played
    frames=$(sed -n 's/.*"frames": *\([0-9]*\).*/\1/p' played | head -n 1)
    eventually 'test $(metric sluice_capture_frames_total) -ge $((taken + frames))'
}

# usage: send INTERFACE GROUP:PORT... Sends the same session of $protocol for each pair of arguments.
send() {
    while [ $# -gt 0 ]; do
        sluice feed generate --protocol ${protocol:-deep} --messages $MESSAGES --group ${2%:*} --port ${2#*:} --out sent.pcapng
        play sent.pcapng $1
        shift 2
    done
}

# usage: stored STORE. Waits until it has all messages of a session.
stored() {
    store=$1
    eventually 'test $(sluice store query $store | grep -v ,raw/ | grep -c ,message,) = $MESSAGES'
}

# usage: hands_over LINE [SETTING...]. Captures into a store with this line, and stops: this seals the segment.
# The settings go into a drop-in.
hands_over() {
    example demo
    sed -i "/^\[\[store]]/a $1" $CONFIG
    shift
    printf '%s\n' '[Service]' "$@" >$DROP_INS/hand-over.conf
    start
    send sluice-a 239.192.0.1:10378
    stored /var/lib/sluice/store
    stop
}

# --- Rings

# A reader of rings: another user, in the group sluice.
reader() { runuser -u nobody -g sluice -- timeout 120 /usr/bin/sluice "$@"; }

# usage: producer RING. It is another user too.
producer() {
    peer producer --uid=nobody --gid=sluice --property=UMask=0007 sluice ring play $SITE/ticks $1 --rate 50 --arena 4MiB
}

# usage: same_records RING COPY
same_records() {
    for ring; do
        eventually 'reader ring tail $ring --from oldest --count 20 --hex >${ring##*/}.records'
    done
    test $(wc -l <${1##*/}.records) -ge 20
    cmp ${1##*/}.records ${2##*/}.records
}

# usage: mirrored RING SOURCE [OPTION...]. A mirror on another host gets the ring.
mirrored() {
    served=$1 && shift
    peer mirror --gid=sluice --property=UMask=0007 sluice ring mirror "$@" /dev/shm/copy --from oldest
    same_records $served /dev/shm/copy
}

# A producer and a server with a key, at source.example.
far_ring() {
    secret $SITE/token ring.key
    producer /dev/shm/far
    peer serve sluice ring serve /dev/shm/far --bind 10.0.0.9:7400 --udp 7413 --key-file $SITE/token
}

# --- Ledgers

# A server with TLS and a token, at core.example.net.
upstream() {
    secret $SITE/token upstream.token
    peer upstream sluice ledger serve --listen 10.0.0.9:8462 --cert $SITE/old.crt --key $SITE/old.key --tokens $SITE/token \
        --synthetic-interval 200ms --synthetic-size 64KiB --segment-bytes 16MiB --spin never
}

# usage: relayed URL. The next ledger there equals that of the upstream.
relayed() {
    number=$(sluice ledger follow $1 --json | sed -n '1{s/.*"sequence": *\([0-9]*\).*/\1/p;q}')
    sluice ledger follow $1 --start $number --end $number --stdout-framed >relayed
    sluice ledger follow wss://core.example.net:8462 --token-file $SITE/token --start $number --end $number --stdout-framed >first
    test -s relayed
    cmp relayed first
}

# usage: ledgers_of_the_node URL [OPTION...]
ledgers_of_the_node() {
    sluice ledger follow "$@" --start 55000000 --end 55000002 --retry-for 0s --stdout-framed >received &&
        cmp received $SITE/ledgers.xdr
}
