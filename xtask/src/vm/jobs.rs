//! Trials of the jobs that need no NIC: rings and ledgers. Both ends run in the guest, on its loopback.

use super::service::Service;
use super::trials::contains;

/// Runs a script in an empty folder. Its background commands must end with 0 on SIGTERM.
fn run(service: &mut Service<'_>, script: &str) -> Result<String, String> {
    service.guest.run(&format!(
        "systemctl stop sluice; cd $(mktemp -d -p /var/tmp); trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
         {script}
         for job in $(jobs -p | tac); do kill $job; wait $job; done"
    ))
}

/// A ring's server and its mirror. The copy must have the records of the source.
pub fn mirror(service: &mut Service<'_>) -> Result<String, String> {
    let script = "sluice feed generate --protocol tops --messages 50k --out day.pcap
        sluice feed arbitrate day.pcap --out store
        sluice ring play store /dev/shm/source --rate 100 --arena 8MiB & play=$!
        sluice ring serve /dev/shm/source --listen 127.0.0.1:7400 &
        sluice ring mirror 127.0.0.1:7400 /dev/shm/copy --from oldest &
        for ring in copy source; do
            timeout 180 sluice ring tail /dev/shm/$ring --follow --from oldest --limit 1000 --hex >$ring
        done
        cmp source copy; [ $(wc -l <copy) -ge 1000 ]
        kill $play; wait $play || [ $? = 3 ] # interrupted before its last record";
    run(service, script).map(|_| "the first 1,000 records are identical".into())
}

/// A ledger server, a relay, and a client of each.
pub fn relay(service: &mut Service<'_>) -> Result<String, String> {
    let script = "sluice ledger serve --listen 127.0.0.1:8462 --data-dir node &
        sluice ledger serve --listen 127.0.0.1:8463 --data-dir relay --start-ledger 1 \
            --source follow --upstream ws://127.0.0.1:8462 &
        for port in 8463 8462; do
            timeout 120 bash -c \"until : </dev/tcp/127.0.0.1/$port; do sleep 0.3; done\" 2>/dev/null
            timeout 120 sluice ledger follow ws://127.0.0.1:$port --start 1 --end 10 --out $port
        done
        diff -r 8462 8463; [ $(ls 8463/*.xdr | wc -l) = 10 ]";
    contains(&run(service, script)?, &["epoll"]).map(|()| "epoll; 10 ledgers are identical".into())
}
