//! Kills a process group when this process ends, for any reason. `PR_SET_PDEATHSIG` would end only the group's first process.

use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsFd;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use super::spawn::{self, OomRank};

/// It reads the group's number, then waits for the end of its input. That comes when this process ends.
const SCRIPT: &str = r#"trap '' HUP INT TERM; read -r group || exit 0; read -r _ && exit 0; kill -s KILL -- "-$group""#;

/// A shell that waits for the end of this process. Dropping it ends the shell, and leaves the group alone.
#[derive(Debug)]
pub(super) struct Guard {
    shell: Pid,
    input: PipeWriter,
}

impl Guard {
    pub fn start() -> io::Result<Guard> {
        let (reader, input) = io::pipe()?;
        let nothing = File::options().write(true).open("/dev/null")?;
        let streams = [reader.as_fd(), nothing.as_fd(), nothing.as_fd()];
        let arguments = ["-c".as_ref(), SCRIPT.as_ref()];

        let shell = spawn::in_own_group("/bin/sh".as_ref(), &arguments, streams, OomRank::Ordinary)?;
        Ok(Guard { shell, input })
    }

    pub fn watch(&mut self, group: u32) -> io::Result<()> {
        self.input.write_all(format!("{group}\n").as_bytes())
    }

    /// Closes the shell's input, as the kernel does when this process ends.
    #[cfg(test)]
    pub fn close_input(&mut self) {
        self.input = io::pipe().expect("a pipe").1;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = kill(self.shell, Signal::SIGKILL);
        let _ = waitpid(self.shell, None);
    }
}
