//! A data lake on a real S3 server, SeaweedFS. It runs in a network namespace that has only the loopback.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use serde_json::json;

use crate::support::ledger::command::stop;
use crate::support::ledger::stand_in::{HISTORY, NETWORK, OTHER_HISTORY, Site};
use crate::support::wait::BOUND;
use crate::support::{self, Process, netns};

const ENDPOINT: &str = "http://127.0.0.1:8333";
const LAKE: &str = "--out s3://lake/test --galexie NETWORK";

fn find(name: &str) -> Option<PathBuf> {
    // `cargo xtask setup` installs the server here.
    let installed = Path::new(env!("CARGO_TARGET_TMPDIR")).join("../s3/conda/bin");
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain([installed]).map(|folder| folder.join(name)).find(|file| file.is_file())
}

/// A signed request by curl. `None` for a status other than success.
pub fn curl(flags: &[&str], path: &str) -> Option<Vec<u8>> {
    let mut curl = Command::new("curl");
    curl.args(["--disable", "--silent", "--fail", "--noproxy", "*", "--user", "dummy:dummy"]);
    curl.arg("--max-time").arg(BOUND.as_secs().to_string());
    curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    let output = curl.args(flags).arg(format!("{ENDPOINT}/{path}")).output().expect("curl runs");
    output.status.success().then_some(output.stdout)
}

fn object(sequence: u32) -> String {
    format!("lake/test/FFFFFFFF--0-63999/{:08X}--{sequence}.xdr.zst", u32::MAX - sequence)
}

/// Starts the server, and makes the bucket `lake`.
fn s3_server(site: &Site, weed: &Path) -> Process {
    let credentials = json!([{ "accessKey": "dummy", "secretKey": "dummy" }]);
    let users = json!({ "identities": [{ "name": "test", "credentials": credentials, "actions": ["Admin"] }] });
    std::fs::create_dir(site.at("s3")).expect("made");
    std::fs::write(site.at("s3/users.json"), users.to_string()).expect("written");
    let words = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
                 -master.volumeSizeLimitMB=16 -volume.max=32 -volume.minFreeSpace=0 -filer.localSocket=filer.sock \
                 -s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock";
    let mut command = Command::new(weed);
    command.args(words.split_whitespace()).current_dir(site.at("s3")).env_clear().env("HOME", site.at("s3"));
    let mut server = Process::start(command.stdin(Stdio::null()));
    server.until("the bucket exists", |_| curl(&["--request", "PUT"], "lake").or_else(|| curl(&["--head"], "lake")));
    server
}

/// Runs `body` in a network namespace with the server.
pub fn with_server(body: impl FnOnce(&Site) + Send + 'static) {
    let (Some(weed), Some(_)) = (find("weed"), find("curl")) else {
        return support::skip(
            "no SeaweedFS or no curl: run \"cargo xtask setup verify\"",
            find("micromamba").is_some(),
        );
    };
    // The server has sockets with fixed names in /tmp, which a network namespace does not separate.
    static ONE_SERVER: Mutex<()> = Mutex::new(());
    let _alone = ONE_SERVER.lock();
    netns::run(move || {
        let Some(mut site) = Site::new() else { return };
        site.variables = vec![
            ("AWS_ENDPOINT", ENDPOINT),
            ("AWS_ALLOW_HTTP", "true"),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ];
        let _s3 = s3_server(&site, &weed);
        body(&site);
    });
}

#[test]
fn a_lake_on_s3_is_followed_checked_and_filled() {
    with_server(|site| {
        follow_with_a_kill(site);
        find_and_fill_gaps(site);
        read_back_a_batch(site);
        plain_files_under_an_odd_prefix(site);
    });
}

/// The keys are as typed, so that curl finds them too.
fn plain_files_under_an_odd_prefix(site: &Site) {
    let url = "s3://lake/büro/~a#[1]+%41";
    site.run(0, &format!("export all --out {url}"));
    assert!(curl(&["--head"], "lake/b%C3%BCro/~a%23%5B1%5D%2B%2541/ledger-2.xdr").is_some());
    site.run(0, &format!("import {url} --data-dir odd NETWORK"));
    assert_eq!(site.latest("odd"), 29);
}

/// Leaves ledgers 2 to 10 and 15 to 29 in the lake.
fn follow_with_a_kill(site: &Site) {
    let follow = |data_dir: &str| Process::start(&mut site.command(&format!("export {data_dir} {LAKE} --follow")));
    let has = |sequence: u32| curl(&["--head"], &object(sequence)).is_some();
    site.store("first", HISTORY, 2, 4);
    let server = site.serve("first", "NETWORK");
    let mut follower = follow("first");
    follower.until("the stored ledgers are exported", |_| has(4).then_some(()));
    site.order("tip", 7);
    follower.until("a new ledger is exported", |_| has(5).then_some(()));
    // SIGKILL.
    drop(follower);
    site.order("tip", 10);
    let mut follower = follow("first");
    follower.until("the lake is current", |_| (2..=10).all(has).then_some(()));
    stop(0, follower);
    stop(0, server);
    site.store("second", HISTORY, 15, 29);
    let mut follower = follow("second");
    follower.logs("is missing ledgers 11 to 14");
    assert!(stop(1, follower).contains("ledgers 11 to 14 are missing"));
}

fn find_and_fill_gaps(site: &Site) {
    curl(&["--request", "DELETE"], &object(20)).expect("deleted");
    let gaps = json!([{"first": 11, "last": 14}, {"first": 20, "last": 20}]);
    assert_eq!(site.json(1, "gaps s3://lake/test")["gaps"], gaps);
    site.store("other", OTHER_HISTORY, 11, 14);
    assert!(site.run(1, &format!("export other {LAKE}")).contains("another history"));
    assert!(curl(&["--head"], &object(11)).is_none());
    site.run(0, "import HISTORY --data-dir all NETWORK");
    assert_eq!(site.json(0, &format!("export all {LAKE}"))["objects"], 5);
    assert!(site.run(0, "gaps s3://lake/test --verify").contains("28 ledgers from 2 to 29, no gap"));
    site.run(0, "import s3://lake/test --data-dir back NETWORK");
    site.run(0, "export back --out back.xdr");
    assert!(
        std::fs::read(site.at("back.xdr")).expect("written") == std::fs::read(site.data.join(HISTORY)).expect("read")
    );
    let manifest = curl(&[], "lake/test/.config.json").expect("a manifest");
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&manifest).expect("JSON")["networkPassphrase"], NETWORK);
}

/// The expected close times and the protocol are those of the data's index.
fn read_back_a_batch(site: &Site) {
    let passphrase = support::ledger::command::PASSPHRASE;
    support::ledger::command::import(0, &site.data.join("stellar/batch"), &site.at("testnet"), &[]);
    let words = "export testnet --out s3://lake/pairs --galexie --ledgers-per-file 2 --files-per-partition 1 \
                 --core-version v20.2.0 --network-passphrase";
    assert!(Process::run(site.command(words).arg(passphrase)).status.success());
    let head = curl(&["--head"], "lake/pairs/FFFFFC19--998-999.xdr.zst").expect("the object");
    let head = String::from_utf8(head).expect("text");
    let fields = head.lines().filter_map(|line| line.split_once(": "));
    let mut metadata: Vec<String> = fields
        .filter_map(|(name, value)| Some(format!("{}={value}", name.to_lowercase().strip_prefix("x-amz-meta-")?)))
        .collect();
    metadata.sort();
    let expected = [
        "compression-type=zstd",
        "core-version=v20.2.0",
        "end-ledger-close-time=1707246049",
        "end-ledger=999",
        &format!("network-passphrase={passphrase}"),
        "protocol-version=20",
        "start-ledger-close-time=1707246044",
        "start-ledger=998",
        concat!("version=sluice ", env!("CARGO_PKG_VERSION")),
    ];
    assert_eq!(metadata, expected);
}
