//! A mirror that ends by itself must not look complete after a gap.

use super::*;

#[test]
fn a_gap_fails_once_and_a_timed_run_but_no_stop_by_a_signal() {
    let ring = Shm::new("source");
    let copies = ["once", "stopped", "timed"].map(Shm::new);
    let mut source = Source::create(&ring, 1_024, 1);
    source.push(10, 0);
    let bind = tcp_address();
    let server = serve(&ring, &bind, &[]);
    for copy in &copies {
        let first = mirror(&bind, copy, "oldest", &[]);
        Checker::attach(copy, 1).whole_until(10);
        assert_eq!(first.terminate(), Some(0));
    }
    source.push(5_000, 0);

    let folder = tempfile::tempdir().expect("a directory");
    let cpu = sluice::internal::sys::process::cpu::allowed()[0];
    let text = format!(
        "core = [{{ name = \"c\", cpu = {cpu} }}]\n{}\
         [[ring.mirror]]\nname = \"m\"\ncore = \"c\"\nsource = \"{bind}\"\nring = {:?}\nfrom = \"resume\"\n",
        support::control("listen = \"127.0.0.1:0\""),
        copies[2].text()
    );
    std::fs::write(folder.path().join("sluice.toml"), text).expect("writable");
    let (code, log) = until("a timed run has reached the source", || {
        let mut timed = Process::sluice_in(folder.path(), &["run", "sluice.toml", "--for", "500ms", "--json"]);
        let code = timed.wait().code();
        timed.printed().contains("Losing data: mirror m: ").then(|| (code, timed.log()))
    });
    assert!(code == Some(4) && log.contains("sluice: incomplete: mirror m: 3,97"), "{code:?}: {log}");

    let [mut once, stopped] = [&copies[0], &copies[1]].map(|copy| {
        let process = mirror(&bind, copy, "resume", &["--once"]);
        until("the copy has caught up", || {
            sluice::internal::ring::inspect::inspect(copy).ok().filter(|it| it.head == 5_010)
        });
        process
    });
    assert_eq!(stopped.terminate(), Some(0));
    assert_eq!(server.terminate(), Some(0));
    assert_eq!(once.wait().code(), Some(4), "{}", once.log());
    assert!(once.log().contains(" records missing: "), "{}", once.log());
}
