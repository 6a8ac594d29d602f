//! With the service's umask, a member of its group can read all data, and change none.

use super::*;
use crate::support::command::{SLUICE, found, with_service_umask};
use crate::support::{may_change_user, skip};

const KEYS: &str = "upload = \"far/up\"\n[report]\ndir = \"reports\"";

#[track_caller]
fn shell(folder: &Path, line: &str) {
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(folder);
    done(command);
}

fn serve(folder: &Path) {
    done(with_service_umask(&command_in(folder, &["run", "run.toml", "--report", "status.json"])));
}

#[test]
fn a_member_reads_a_new_store_and_cannot_change_it() {
    let folder = folder(KEYS);
    let folder = folder.path();
    shell(folder, "chmod 750 .");
    serve(folder);
    assert_eq!(found(folder, "store far reports status.json ! -perm 750 ! -perm 640"), "");
    if !may_change_user() {
        return skip("it cannot act as another user", false);
    }
    // The member may be unable to reach the build's folder, so it runs the program through a descriptor.
    let member = |line: &str| {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", &format!("--groups={}", nix::unistd::getegid())]);
        command.arg("/proc/self/fd/0").args(line.split(' ')).stdin(fs::File::open(SLUICE).expect("the program"));
        command.current_dir(folder);
        command
    };
    for store in ["store", "far/up"] {
        let before = segments(&folder.join(store));
        done(member(&format!("store coverage {store}")));
        assert!(ended(member(&format!("store query {store} --limit 20")), 0).0.contains(",message,"));
        let prune = member(&format!("store prune {store} --max-bytes 1 --force"));
        assert!(ended(prune, 4).1.contains("Permission denied"));
        assert!(segments(&folder.join(store)) == before);
    }
}

#[test]
#[ignore = "slow"]
fn only_a_folder_that_exists_passes_on_the_groups_right_to_write() {
    let folder = folder(&format!("tables = \"lake\"\n{KEYS}"));
    let folder = folder.path();
    shell(folder, "chmod 770 .");
    serve(folder);
    assert_eq!(found(folder, "store far lake reports -perm /022"), "");

    shell(folder, "rm -r store far/up lake reports; mkdir -m 770 store far/up lake reports");
    serve(folder);
    assert_eq!(found(folder, "store far/up lake reports ! -path store/*.tri ! -perm 770 ! -perm 660"), "");
    assert_eq!(found(folder, "store -name *.tri -perm /022"), "", "no file gains a right");
}

#[test]
#[ignore = "slow"]
fn the_check_names_data_that_the_group_can_change_and_its_command_ends_that() {
    let folder = folder(KEYS);
    let folder = folder.path();
    shell(folder, "chmod 750 .");
    serve(folder);
    let warnings = || {
        let (output, _) = ended(command_in(folder, &["check", "--here", "run.toml"]), 0);
        Vec::from_iter(output.lines().filter(|line| line.contains("each member of group")).map(String::from))
    };
    for (change, key, verb) in [
        ("chmod -R g+w store", "store \"main\": path", "change"),
        ("chmod g+w far/up/days/manifest", "store \"main\": upload", "change"),
        ("chmod g+w far", "store \"main\": upload", "rename"),
        ("chmod g+w reports", "report: dir", "change"),
        ("mkdir -m 770 disk; ln -s ../disk store/part-0", "store \"main\": path", "change"),
    ] {
        shell(folder, change);
        let lines = warnings();
        assert!(matches!(&lines[..], [line] if line.contains(key) && line.contains(verb)), "{change}: {lines:?}");
        let command = lines[0].rsplit('"').nth(1).expect("a command").replace("sudo ", "");
        assert!(!command.contains("&&"), "it must stay inside the test's folder: {command}");
        shell(folder, &command);
    }
    assert_eq!(warnings(), [""; 0]);
}
