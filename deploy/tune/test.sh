#!/bin/sh
# Tests sluice-tune over a root that is made here: a host of four CPUs with irqbalance and one NIC (eth1). Needs no root
# and touches nothing of the host.

set -eu

tune=$(cd "$(dirname "$0")" && pwd)/sluice-tune
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
net=$root/sys/class/net/eth1
cpus=$root/sys/devices/system/cpu
thp=$root/sys/kernel/mm/transparent_hugepage

put() { mkdir -p "$(dirname "$1")" && printf '%s\n' "$2" >"$1"; }

put "$cpus/online" 0-3
for cpu in 0 1 2 3; do
    put "$cpus/cpu$cpu/cpufreq/scaling_governor" powersave
    put "$cpus/cpu$cpu/cpuidle/state1/latency" 2
    put "$cpus/cpu$cpu/cpuidle/state1/disable" 0
    put "$cpus/cpu$cpu/cpuidle/state2/latency" 133
    put "$cpus/cpu$cpu/cpuidle/state2/disable" 0
done
put "$thp/enabled" '[always]'
put "$thp/shmem_enabled" 'always within_size advise [never] deny force'
put "$root/proc/77/comm" irqbalance
put "$root/proc/net/route" "Iface	Destination	Gateway	Flags	RefCnt	Use	Metric	Mask
eth0	00000000	0100A8C0	0003	0	0	0	00000000	0	0	0
eth1	0000A8C0	00000000	0001	0	0	0	00FFFFFF	0	0	0"
put "$net/device/local_cpulist" 0-3
put "$net/napi_defer_hard_irqs" 1
put "$net/gro_flush_timeout" 0
mkdir -p "$root/sys/class/net/eth0"
for irq in 40 41 42; do
    put "$net/device/msi_irqs/$irq" msix
    put "$root/proc/irq/$irq/smp_affinity_list" 0-3
done

# A driver with a ring of 512 at most, rxvlan fixed, and everything else settable; one file a setting.
nic=$work/nic
put "$nic/ring" 256
put "$nic/table" "0 1 2 3 4 5 6 7"
put "$nic/usecs" 50
put "$nic/adaptive" on
for feature in rx-vlan-filter lro gro; do put "$nic/$feature" on; done
put "$nic/ntuple" off
# Steering rules: a file for each location with flow type, address, port and queue. One of the groups has another's rule; a
# rule for one sender only is not that of its group.
put "$nic/rules/7" "udp4 239.1.1.2 9000 5"
put "$nic/rules/8" "udp4 239.1.1.1 9000 6 10.0.0.1"
cat >"$work/ethtool" <<END
#!/bin/sh
is() { cat "$nic/\$1"; }
case \$1 in
    -g) printf 'Ring parameters for %s:\nPre-set maximums:\nRX:\t\t512\nCurrent hardware settings:\nRX:\t\t%s\nTX:\t\t64\n' "\$2" "\$(is ring)" ;;
    -c) printf 'Adaptive RX: %s  TX: off\nrx-usecs:\t%s\nrx-usecs-irq:\t0\n' "\$(is adaptive)" "\$(is usecs)" ;;
    -k) printf 'rx-vlan-offload: on [fixed]\nrx-vlan-filter: %s\nlarge-receive-offload: %s\ngeneric-receive-offload: %s\n' \
        "\$(is rx-vlan-filter)" "\$(is lro)" "\$(is gro)"
        printf 'ntuple-filters: %s\n' "\$(is ntuple)" ;;
    -n)
        printf '8 RX rings available\nTotal %s rules\n\n' "\$(ls $nic/rules | wc -l)"
        for rule in $nic/rules/*; do
            read -r type address port queue source <"\$rule"
            mask=0.0.0.0 && [ -n "\$source" ] || { source=0.0.0.0 && mask=255.255.255.255; }
            printf 'Filter: %s\n\tRule Type: UDP over IPv4\n\tSrc IP addr: %s mask: %s\n' "\${rule##*/}" "\$source" "\$mask"
            printf '\tDest IP addr: %s mask: 0.0.0.0\n\tTOS: 0x0 mask: 0xff\n\tSrc port: 0 mask: 0xffff\n' "\$address"
            printf '\tDest port: %s mask: 0x0\n\tAction: Direct to queue %s\n\n' "\$port" "\$queue"
        done ;;
    -N)
        [ "\$(is ntuple)" = on ] || exit 1
        [ "\$3" = delete ] && rm "$nic/rules/\$4" && exit
        [ "\$3 \$5 \$7 \$9" = "flow-type dst-ip dst-port action" ] || exit 1
        echo "\$4 \$6 \$8 \${10}" >"$nic/rules/\${12:-1023}" ;;
    -x) printf 'RX flow hash indirection table for %s with 8 RX ring(s):\n    0:      %s\n' "\$2" "\$(is table)"
        printf 'RSS hash key:\n16:55:31:21\nRSS hash function:\n    toeplitz: on\n' ;;
    -X)
        first=0
        [ "\$3" != start ] || { first=\$4 && shift 2; }
        for entry in 0 1 2 3 4 5 6 7; do echo \$((first + entry % \${4:-8})); done | xargs >"$nic/table" ;;
    -G) [ "\$4" -le 512 ] && echo "\$4" >"$nic/ring" ;;
    -C) echo "\$4" >"$nic/\${3#rx-}" && { [ "\$3" != adaptive-rx ] || { rm "$nic/adaptive-rx" && echo "\$4" >"$nic/adaptive"; }; } ;;
    -K) echo "\$4" >"$nic/\$3" ;;
esac
END
cat >"$work/systemctl" <<END
#!/bin/sh
echo "\$*" >>"$work/systemctl.log"
END
cat >"$work/sluice" <<END
#!/bin/sh
if [ "\$1 \$2" = "steer hard.toml" ]; then
    echo '# eth1: not possible: the table is full'
    echo 'ethtool -N eth1 flow-type ether dst 01:00:5e:01:01:01 action 0'
    exit 3
fi
[ "\$1 \$2" = "steer site.toml" ] || { echo "sluice: \$2: no such file" >&2 && exit 2; }
echo '# eth1: 2 groups over 2 queues.'
echo 'ethtool -X eth1 equal 2'
echo 'ethtool -K eth1 ntuple on'
echo 'ethtool -N eth1 flow-type udp4 dst-ip 239.1.1.1 dst-port 9000 action 0'
echo 'ethtool -N eth1 flow-type udp4 dst-ip 239.1.1.2 dst-port 9000 action 1'
echo 'ethtool -N eth10 flow-type udp4 dst-ip 239.1.1.3 dst-port 9000 action 1'
END
chmod +x "$work/ethtool" "$work/systemctl" "$work/sluice"

tests=0
run() {
    set +e
    SLUICE_TUNE_ROOT=$root SLUICE_TUNE_ETHTOOL=$work/ethtool SLUICE_TUNE_SYSTEMCTL=$work/systemctl \
        SLUICE_TUNE_SLUICE=$work/sluice sh "$tune" "$@" >"$work/out" 2>&1
    code=$?
    set -e
}
expect_code() {
    tests=$((tests + 1))
    [ "$code" -eq "$1" ] || { echo "FAILED $2: exit code $code, not $1" && cat "$work/out" && exit 1; }
}
expect_line() {
    tests=$((tests + 1))
    grep -qF -- "$1" "$work/out" || { echo "FAILED: no line with: $1" && cat "$work/out" && exit 1; }
}
expect() {
    tests=$((tests + 1))
    [ "$(cat "$1")" = "$2" ] || { echo "FAILED: $1 is $(cat "$1"), not $2" && cat "$work/out" && exit 1; }
}
# Everything that a run could change.
picture() { (cd "$work" && find root nic -type f ! -path '*/sluice-tune/*' | sort | xargs grep -H ''); }

picture >"$work/before"

run show --interface eth1 --cores 2-3 --rx-ring 512 --rx-usecs 8
expect_code 1 "show finds differences"
expect_line 'would set /sys/devices/system/cpu/cpu0/cpufreq/scaling_governor: powersave -> performance'
expect_line 'would set irqbalance banned CPUs: none -> 2-3'
expect_line 'would set /proc/irq/41/smp_affinity_list: 0-3 -> 1'
expect_line 'fixed     eth1 rxvlan: on'
picture | diff "$work/before" - || { echo "FAILED: show changed something" && exit 1; }
[ ! -e "$root/run" ] || { echo "FAILED: show left a state" && exit 1; }

run apply --interface eth1 --cores 2-3 --rx-ring 512 --rx-usecs 8
expect_code 0 "apply"
expect "$cpus/cpu3/cpufreq/scaling_governor" performance
expect "$cpus/cpu2/cpuidle/state2/disable" 1
expect "$cpus/cpu2/cpuidle/state1/disable" 0
expect "$cpus/cpu1/cpuidle/state2/disable" 0
expect "$root/proc/irq/40/smp_affinity_list" 0
expect "$root/proc/irq/41/smp_affinity_list" 1
expect "$root/proc/irq/42/smp_affinity_list" 0
expect "$nic/ring" 512
expect "$nic/table" "0 1 0 1 0 1 0 1"
expect "$nic/adaptive" off
expect "$nic/usecs" 8
expect "$nic/gro" off
expect "$net/napi_defer_hard_irqs" 0
expect "$nic/rx-vlan-filter" off
grep -q 'BANNED_CPULIST=2-3$' "$root/run/systemd/system/irqbalance.service.d/90-sluice-tune.conf"
grep -q '^try-restart irqbalance.service$' "$work/systemctl.log"
expect "$thp/enabled" madvise
expect "$thp/shmem_enabled" within_size

run apply --interface eth1 --cores 2-3 --rx-ring 512 --rx-usecs 8
expect_code 0 "a second apply"
if grep -q '^set' "$work/out"; then echo "FAILED: a second apply set something" && exit 1; fi
run apply --interface eth1 --cores 3 --irq-cpus 2
expect_code 0 "an apply of something else on top"
expect "$root/proc/irq/40/smp_affinity_list" 2
run apply --interface eth1 --cores 3 --rx-ring 4096
expect_code 3 "a ring that the driver refuses"
expect_line 'refused   eth1 rx ring: 512 -> 4096, is 512'

run show --interface eth1 --cores 3
expect_code 0 "show finds nothing to do"

run apply --interface eth1 --cores 3 --busy-poll
expect_code 0 "apply for busy polling"
expect "$net/napi_defer_hard_irqs" 2
expect "$net/gro_flush_timeout" 200000

run show --interface eth1 --steer site.toml
expect_code 1 "show finds rules to add"
expect_line 'would set eth1 ntuple: off -> on'
expect_line 'would set eth1 udp4 239.1.1.1 9000 to queue: none -> 0'
run apply --interface eth1 --steer site.toml
expect_code 0 "apply with rules"
expect_line 'set       eth1 RSS table: equal 1 -> equal 2'
expect "$nic/rules/1023" "udp4 239.1.1.1 9000 0"
expect "$nic/rules/7" "udp4 239.1.1.2 9000 1"
expect "$nic/rules/8" "udp4 239.1.1.1 9000 6 10.0.0.1"
run apply --interface eth1 --steer site.toml
if grep -q '^set' "$work/out"; then echo "FAILED: a second apply set a rule" && exit 1; fi
run show --interface eth1 --steer other.toml
expect_code 4 "a configuration that sluice refuses"
run show --interface eth1 --steer hard.toml
expect_code 3 "groups that cannot get a rule"
expect_line 'refused   eth1: the table is full'
expect_line 'refused   eth1: sluice-tune sets no rules for MAC addresses'
run show --steer site.toml
expect_code 2 "--steer without an interface"

echo 17 >"$nic/usecs"
run undo
expect_code 0 "undo"
tail -n 1 "$work/systemctl.log" | grep -qx -- '--no-block try-restart irqbalance.service'
expect_line 'left      eth1 rx-usecs: is 17, and not the 8 that was set'
echo 50 >"$nic/usecs"
expect "$thp/shmem_enabled" never
# Choices come back without their brackets: the fake files do not mark them as the kernel does.
echo '[always]' >"$thp/enabled"
echo 'always within_size advise [never] deny force' >"$thp/shmem_enabled"
picture | diff "$work/before" - || { echo "FAILED: undo left something" && exit 1; }
[ ! -e "$root/run/sluice-tune/state" ] || { echo "FAILED: undo left its state" && exit 1; }
run undo
expect_line 'nothing to undo'

# "advise" does not reach the frames, but "always" does.
echo 'always within_size [advise] never deny force' >"$thp/shmem_enabled"
run apply
expect "$thp/shmem_enabled" within_size
run undo
expect "$thp/shmem_enabled" advise
echo '[always] within_size advise never deny force' >"$thp/shmem_enabled"
put "$thp/hugepages-2048kB/shmem_enabled" 'always inherit within_size advise [never]'
run apply
expect_line 'shmem_enabled: always'
expect "$thp/hugepages-2048kB/shmem_enabled" within_size
run undo
expect "$thp/hugepages-2048kB/shmem_enabled" never
rm -r "$thp/hugepages-2048kB"
echo '[always]' >"$thp/enabled"
echo 'always within_size advise [never] deny force' >"$thp/shmem_enabled"

# Two rules are set; then another program changes one, and removes the other.
run apply --interface eth1 --steer site.toml
echo 'udp4 239.1.1.1 9000 4' >"$nic/rules/1023"
rm "$nic/rules/7"
run undo
expect_code 0 "undo after changes of others"
expect_line 'left      eth1 udp4 239.1.1.1 9000 to queue: is 4, and not the 0 that was set'
expect_line 'left      eth1 udp4 239.1.1.2 9000 to queue: is none, and not the 1 that was set'
expect "$nic/rules/1023" "udp4 239.1.1.1 9000 4"

echo '4 5 4 5 4 5 4 5' >"$nic/table"
run apply --interface eth1 --cores 1-3
expect_line 'left      eth1 RSS table: start 4 equal 2'
run apply --interface eth1 --queues 1
expect "$nic/table" "0 0 0 0 0 0 0 0"
run apply --interface eth1 --queues 64
expect_line 'set       eth1 RSS table: equal 1 -> default'
run undo
expect "$nic/table" "4 5 4 5 4 5 4 5"
for table in '0 0 0 0 0 0 1 1' '0 2 0 2 0 2 0 2'; do
    echo "$table" >"$nic/table"
    run apply --interface eth1 --queues 1
    expect_code 3 "a table that undo could not restore"
    expect "$nic/table" "$table"
done

# The driver reopens: it moves one interrupt, and gets a new one.
run apply --interface eth1 --cores 2-3
put "$root/proc/irq/41/smp_affinity_list" 2
put "$net/device/msi_irqs/43" msix
put "$root/proc/irq/43/smp_affinity_list" 3
run interrupts
expect_code 0 "interrupts"
expect "$root/proc/irq/41/smp_affinity_list" 1
expect "$root/proc/irq/43/smp_affinity_list" 1
run undo
run interrupts
expect_code 0 "interrupts on a host that is not tuned"
expect "$work/out" ""
expect "$root/proc/irq/43/smp_affinity_list" 3

for wrong in '' 'frob' 'show --cores' 'show --cores 3-2' 'show --cores 0-3' 'show --cores 1,,2' 'show --interface ../x' \
    'show --rx-ring many' 'show --queues 0' 'show --what 3' 'show --irq-cpus 1' 'show --cores 2 --irq-cpus 2'; do
    # shellcheck disable=SC2086 # words are arguments
    run $wrong
    expect_code 2 "\"$wrong\""
done
for host in 'show --cores 2-5' 'show --interface eth9' 'show --interface eth0'; do
    # shellcheck disable=SC2086 # as above
    run $host
    expect_code 4 "\"$host\""
done
run show --interface eth0 --force
expect_code 1 "--force"

echo "sluice-tune: $tests checks passed"
