//! Uploads to a stand-in for S3 that is slow, silent or refuses. The tests on virtual networks use a real server.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::*;
use crate::support::ledger::stand_in::Site;

/// How the server treats a request.
enum Answer {
    Normal,
    /// It reads the body at about 4 MB/s.
    Slow,
    /// It reads the request, and never answers.
    Silent,
    /// It announces an object of 3 GB, and closes the connection.
    Huge,
    /// It sends 33 MiB without a length.
    Unsized,
    /// A status and the code of S3.
    Error(u16, &'static str),
}

/// The path, the number and the bytes of each part that has arrived. An object in one request has the number 0.
type Parts = Arc<Mutex<Vec<(String, u32, Vec<u8>)>>>;
type Script = Arc<dyn Fn(&str) -> Answer + Send + Sync>;

/// Answers the requests of one connection as S3 does. `script` gets the first line of each.
fn serve(connection: &TcpStream, parts: &Parts, script: &Script) -> io::Result<()> {
    let (mut input, mut output) = (BufReader::new(connection), connection);
    loop {
        let (mut request, mut line, mut length) = (String::new(), String::new(), 0);
        if input.read_line(&mut request)? == 0 {
            return Ok(());
        }
        let mut must_be_new = false;
        while input.read_line(&mut line)? > 2 {
            must_be_new |= line.to_ascii_lowercase().starts_with("if-none-match:");
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a number");
            }
            line.clear();
        }
        let (answer, mut body) = (script(&request), vec![0; length]);
        for piece in body.chunks_mut(64 << 10) {
            input.read_exact(piece)?;
            clock::sleep(Duration::from_millis(if matches!(answer, Answer::Slow) { 15 } else { 0 }));
        }
        let target = request.split(' ').nth(1).expect("a target");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (status, text) = match (answer, query.split('&').find_map(|pair| pair.strip_prefix("partNumber="))) {
            (Answer::Silent, _) => continue,
            (Answer::Huge, _) => return output.write_all(b"HTTP/1.1 200 S3\r\nContent-Length: 3000000000\r\n\r\n"),
            (Answer::Unsized, _) => {
                output.write_all(b"HTTP/1.1 200 S3\r\n\r\n")?;
                return output.write_all(&vec![0; 33 << 20]);
            }
            (Answer::Error(status, code), _) => (status, format!("<Error><Code>{code}</Code></Error>")),
            (_, Some(number)) => {
                parts.lock().expect("no panic").push((path.into(), number.parse().expect("a number"), body));
                (200, String::new())
            }
            _ if request.starts_with("PUT") => {
                let mut parts = parts.lock().expect("no panic");
                if must_be_new && parts.iter().any(|part| part.0 == path) {
                    (412, "<Error><Code>PreconditionFailed</Code></Error>".into())
                } else {
                    parts.retain(|part| part.0 != path);
                    parts.push((path.into(), 0, body));
                    (200, String::new())
                }
            }
            _ if query.starts_with("uploads") => {
                (200, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>".into())
            }
            _ => (200, "<CompleteMultipartUploadResult><ETag>\"all\"</ETag></CompleteMultipartUploadResult>".into()),
        };
        let head = format!("HTTP/1.1 {status} S3\r\nETag: \"part\"\r\nContent-Length: {}\r\n\r\n", text.len());
        output.write_all((head + &text).as_bytes())?;
    }
}

/// Starts a server. Returns its URL and its parts.
fn server(script: impl Fn(&str) -> Answer + Send + Sync + 'static) -> (String, Parts) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (url, parts) = (format!("http://{}", listener.local_addr().expect("bound")), Parts::default());
    let (of_server, script): (_, Script) = (parts.clone(), Arc::new(script));
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let (parts, script) = (of_server.clone(), script.clone());
            std::thread::spawn(move || serve(&connection, &parts, &script));
        }
    });
    (url, parts)
}

/// With these variables the client requests no other credentials.
fn client(folder: &Path, words: &[&str], endpoint: &str) -> Command {
    let mut command = command_in(folder, words);
    command.env_clear().env("AWS_ACCESS_KEY_ID", "test").env("AWS_SECRET_ACCESS_KEY", "test").env("AWS_REGION", "test");
    command.env("AWS_ENDPOINT", endpoint).env("AWS_ALLOW_HTTP", "true");
    command
}

const RUN: &[&str] = &["run", "run.toml"];
/// The stand-in lists nothing and returns no object, so it cannot keep a manifest.
const UPLOAD: &str = "upload = \"s3://bucket/day\"\nupload_manifest = false";

/// The objects below the prefix. A part that came twice is in its object twice.
fn objects(parts: &Parts) -> BTreeMap<String, Vec<u8>> {
    let mut parts = parts.lock().expect("no panic").clone();
    parts.sort();
    let mut objects = BTreeMap::<String, Vec<u8>>::new();
    for (path, _, bytes) in parts {
        objects.entry(path.strip_prefix("/bucket/day/").expect("below the prefix").into()).or_default().extend(bytes);
    }
    objects
}

#[test]
#[ignore = "slow"]
fn segments_are_uploaded_to_a_bucket_and_again_to_another_server() {
    let folder = folder(UPLOAD);
    for _ in 0..2 {
        let (url, parts) = server(|_| Answer::Normal);
        done(client(folder.path(), RUN, &url));
        let uploaded = objects(&parts);
        assert!(uploaded.len() > 1 && uploaded == segments(&folder.path().join("store")), "{:?}", uploaded.keys());
    }
}

#[test]
#[ignore = "slow"]
fn a_slow_upload_outlasts_the_limit_on_silence_and_repeats_only_a_failed_part() {
    let folder = folder(UPLOAD);
    let store = folder.path().join("store");
    fs::create_dir(&store).expect("writable");
    // The first of its two parts takes 4 s.
    fs::write(store.join("0000000001-00000000.tri"), vec![7; (16 << 20) + 1]).expect("room");
    let has_failed = Mutex::new(false);
    let (url, parts) = server(move |request| match request {
        _ if !request.contains("-00000000.tri?partNumber=") => Answer::Normal,
        _ if request.contains("partNumber=1") => Answer::Slow,
        _ if std::mem::replace(&mut *has_failed.lock().expect("no panic"), true) => Answer::Normal,
        _ => Answer::Error(400, "IncompleteBody"),
    });
    let mut run = client(folder.path(), RUN, &url);
    run.env("AWS_READ_TIMEOUT", "1s");
    let (_, told) = ended(run, 0);
    assert!(told.contains("IncompleteBody") && objects(&parts) == segments(&store), "{told}");
}

#[test]
#[ignore = "slow"]
fn a_silent_or_busy_server_fails_the_upload_but_not_the_start() {
    let folder = folder(UPLOAD);
    let (url, _) = server(|_| Answer::Error(503, "SlowDown"));
    let (silent, _) = server(|request| if request.starts_with("PUT") { Answer::Silent } else { Answer::Normal });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let other = super::folder(UPLOAD);
            let mut run = client(other.path(), RUN, &silent);
            run.env("AWS_READ_TIMEOUT", "200ms");
            assert!(ended(run, 3).1.contains("the server was silent"));
        });
        let mut run = client(folder.path(), RUN, &url);
        run.env("AWS_READ_TIMEOUT", "200ms");
        assert!(ended(run, 3).1.contains("is still missing"));
    });
}

#[test]
fn a_ledger_lake_gets_its_manifest_after_a_passing_conflict() {
    let Some(site) = Site::new() else { return };
    site.run(0, "import HISTORY --data-dir all NETWORK");
    let has_refused = Mutex::new(false);
    let (url, parts) = server(move |request| match request {
        _ if !request.contains(".config.json") => Answer::Normal,
        _ if request.starts_with("GET") => Answer::Error(404, "NoSuchKey"),
        _ if std::mem::replace(&mut *has_refused.lock().expect("no panic"), true) => Answer::Normal,
        _ => Answer::Error(409, "OperationAborted"),
    });

    let export = site.command("export all --out s3://bucket/day --galexie NETWORK --end 3");
    let words = Vec::from_iter(export.get_args().filter_map(|word| word.to_str()));
    done(client(&site.at(""), &words, &url));
    assert!(objects(&parts).contains_key(".config.json"), "{:?}", objects(&parts).keys());
}

#[test]
fn a_bucket_that_cannot_work_is_refused_with_the_reason() {
    let folder = folder(UPLOAD);
    let refusing = |status, code| server(move |_| Answer::Error(status, code)).0;
    for (endpoint, allows_http, code, expected) in [
        (refusing(500, "NotAsked"), "false", 2, "set AWS_ALLOW_HTTP=true"),
        (refusing(500, "NotAsked").replace("http://", ""), "true", 2, "is no URL"),
        (refusing(404, "NoSuchBucket"), "true", 4, "the bucket does not exist"),
        (refusing(403, "InvalidAccessKeyId"), "true", 4, "does not know AWS_ACCESS_KEY_ID"),
    ] {
        for words in [RUN, &["check", "--here", "run.toml"]] {
            let mut command = client(folder.path(), words, &endpoint);
            let output = Process::run(command.env("AWS_ALLOW_HTTP", allows_http));
            let told = text(&[output.stdout, output.stderr].concat());
            let is_refused = if words == RUN { output.status.code() == Some(code) } else { !output.status.success() };
            assert!(is_refused && told.contains(expected), "{words:?}: {}: {told}", output.status);
        }
    }
}

#[test]
fn a_key_that_may_only_write_delivers_the_manifest_and_spares_that_of_another_store() {
    let folder = tempfile::tempdir().expect("a folder");
    done(command_in(
        folder.path(),
        &["feed", "generate", "--protocol", "deep", "--messages", "200", "--out", "a.pcapng"],
    ));
    configure(folder.path(), "upload = \"s3://bucket/day\"");
    let (url, parts) = server(|request| match request.starts_with("GET") {
        true => Answer::Error(403, "AccessDenied"),
        false => Answer::Normal,
    });
    let store = folder.path().join("store");
    let run = || {
        let told = ended(client(folder.path(), RUN, &url), 0).1;
        assert_eq!(told.matches("rights to read and to list").count(), 1, "{told}");
        objects(&parts)
    };
    // Version 0.3.0 writes neither the claim nor the note of the folder.
    let remove_claim = || parts.lock().expect("no panic").retain(|part| !part.0.ends_with("store.owner"));
    let first = run();
    assert!(first["segments.spans"] == fs::read(store.join("segments.spans")).expect("the spans"));
    remove_claim();
    fs::remove_file(store.join("upload.folders")).expect("the note");
    assert!(run()["segments.manifest"] != first["segments.manifest"], "the upload continues");

    remove_claim();
    let of_old_disk = objects(&parts);
    fs::remove_dir_all(&store).expect("a store");
    for _ in 0..2 {
        let all = run();
        assert!(of_old_disk.iter().all(|(key, bytes)| all[key] == *bytes));
        assert!(segments(&store).iter().all(|(name, bytes)| all[&format!("store-2/{name}")] == *bytes));
        assert!(all.contains_key("store-2/segments.manifest"));
    }
}

#[test]
fn a_manifest_above_its_limit_is_refused_with_or_without_a_length() {
    for has_length in [true, false] {
        let (url, _) = server(move |request| match request.contains("manifest") {
            true if has_length => Answer::Huge,
            true => Answer::Unsized,
            false => Answer::Normal,
        });
        let (_, log) = ended(client(Path::new("."), &["store", "coverage", "s3://bucket/day"], &url), 4);
        assert!(log.contains("the object is larger than its limit of 33554432 bytes"), "{log}");
    }
}

/// Lets `harm` change the first segment of a store, and then configures the upload. Returns that segment's name too.
fn damaged_store(harm: impl Fn(&mut Vec<u8>, &[u8])) -> (tempfile::TempDir, String) {
    let folder = folder("");
    let store = folder.path().join("store");
    done(command_in(folder.path(), RUN));

    let mut stored = segments(&store);
    let (name, mut bytes) = stored.pop_first().expect("a segment");
    harm(&mut bytes, stored.values().next().expect("a second segment"));
    fs::write(store.join(&name), bytes).expect("writable");
    configure(folder.path(), UPLOAD);
    (folder, name)
}

#[test]
fn an_upload_reports_a_segment_that_another_one_has_overwritten() {
    let (folder, name) = damaged_store(|first, second| second.clone_into(first));
    let (url, _) = server(|_| Answer::Normal);

    let (_, told) = ended(client(folder.path(), RUN, &url), 3);
    assert!(told.lines().any(|line| line.contains("the segment is damaged") && line.contains(&name)), "{told}");
}

#[test]
fn a_key_that_may_only_write_sends_a_salvaged_copy_but_replaces_no_object() {
    for earlier in [None, Some(b"the upload before the damage".to_vec())] {
        let (folder, name) = damaged_store(|first, _| first[25_000] ^= 4);
        let (url, parts) = server(|request| match request.starts_with("GET") {
            true => Answer::Error(403, "AccessDenied"),
            false => Answer::Normal,
        });
        parts.lock().expect("no panic").extend(earlier.clone().map(|bytes| (format!("/bucket/day/{name}"), 0, bytes)));

        assert!(ended(client(folder.path(), RUN, &url), 3).1.contains("salvaged"));
        let copy = fs::read(folder.path().join("store").join(&name)).expect("the copy");
        assert!(objects(&parts)[&name] == earlier.unwrap_or(copy));
    }
}
