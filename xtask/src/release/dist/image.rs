//! Makes the OCI image with buildah, from deploy/Containerfile. It needs no engine and no base image.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::pages;
use super::tree::Tree;
use crate::shell;

/// Longest archive. Its layer is compressed.
pub const BYTES_MAX: u64 = 40_000_000;

const CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";
/// Folders that the image takes from this host.
const SHARED: [&str; 2] = ["/usr/share/zoneinfo", "/usr/share/common-licenses"];
/// The Debian packages that this host's files come from.
const PACKAGES: [&str; 5] = ["libc6", "libgcc-s1", "busybox-static", "ca-certificates", "tzdata"];

/// A storage of buildah's, apart from the user's images.
pub struct Storage {
    folder: PathBuf,
}

impl Storage {
    /// It is in the temporary folder: buildah limits the length of the path, and the image's user must reach it.
    pub fn new() -> Result<Storage, String> {
        let folder = super::temporary_folder()?;
        shell::quiet(shell::command("chmod").arg("711").arg(&folder))?;
        Ok(Storage { folder })
    }

    pub fn buildah(&self, args: &[&str]) -> Command {
        let mut buildah = shell::command("buildah");
        buildah.arg("--root").arg(self.folder.join("images")).arg("--runroot").arg(self.folder.join("run"));
        buildah.arg("--storage-driver=vfs").args(args).env("BUILDAH_ISOLATION", "chroot");
        buildah
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        // Without root, only buildah can delete the files of an image's users.
        shell::succeeds(&mut self.buildah(&["rm", "--all"]));
        shell::succeeds(&mut self.buildah(&["rmi", "--all", "--force"]));
        _ = shell::remove_folder(&self.folder);
    }
}

/// Makes the image of the program in `installed`, and returns the path of its archive in `out`.
pub fn pack(installed: &Tree, out: &Path) -> Result<PathBuf, String> {
    let version = env!("CARGO_PKG_VERSION");
    let context = shell::target_folder().join("dist/image");
    fill(&Tree::new(context.join("files"))?, installed)?;
    let name = format!("localhost/sluice:{version}");
    let storage = Storage::new()?;
    let mut build = storage.buildah(&["build", "--pull-never", "--file=deploy/Containerfile", "--tag", &name]);
    shell::quiet(build.arg(format!("--timestamp={}", super::source_date_epoch()?)).arg(&context))?;
    // buildah's own archive would have the present time in it.
    let layout = storage.folder.join("layout");
    shell::quiet(&mut storage.buildah(&["push", &name, &format!("oci:{}:{name}", layout.display())]))?;
    let archive = out.join(format!("sluice-{version}-{}.oci.tar", std::env::consts::ARCH));
    let mut tar = super::tar(&archive, &layout, super::source_date_epoch()?);
    shell::quiet(tar.args(["--mode=a=rX,u+w", "oci-layout", "index.json", "blobs"]))?;
    Ok(archive)
}

fn fill(tree: &Tree, installed: &Tree) -> Result<(), String> {
    let program = installed.path("usr/bin/sluice");
    tree.put(&program, "usr/bin/sluice", 0o755)?;
    for name in super::LICENCES {
        let inside = format!("{}/{name}", pages::FOLDER);
        tree.put(&installed.path(&inside), &inside, 0o644)?;
    }
    // Keys with a command need a shell.
    tree.put(Path::new("/bin/busybox"), "bin/sh", 0o755)?;
    let needed = shell::output(shell::command("ldd").arg(&program))?;
    for library in needed.split_whitespace().filter(|word| word.starts_with('/')) {
        tree.put(Path::new(library), &library[1..], 0o755)?;
    }
    let copyrights = PACKAGES.map(|name| format!("/usr/share/doc/{name}/copyright"));
    for file in copyrights.iter().map(String::as_str).chain([CERTIFICATES]) {
        tree.put(Path::new(file), &file[1..], 0o644)?;
    }
    shell::quiet(shell::command("cp").arg("--archive").args(SHARED).arg(tree.path("usr/share")))?;
    tree.write("etc/passwd", "root:x:0:0::/:/bin/sh\nsluice:x:65532:65532::/data:/bin/sh\n", 0o644)?;
    tree.write("etc/group", "root:x:0:\nsluice:x:65532:\n", 0o644)?;
    // Sets the permissions of the folders.
    tree.files()?;
    // A cluster can choose another user.
    shell::quiet(shell::command("mkdir").current_dir(tree.root()).args(["--mode=1777", "data", "tmp"]))
}
