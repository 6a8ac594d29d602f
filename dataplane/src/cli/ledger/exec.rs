//! The command of `sluice ledger follow --exec`. It reads ledgers from its descriptor 3, in the format of a ledger node's meta stream.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::process::{Child, ChildStdin, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};

use sluice_base::sys::process::{child as process, spawn};
use sluice_ledger::client::follow::Cancel;
use sluice_ledger::meta_stream;

use crate::cli::{Exit, Failure, Outcome};

/// Size of the pipe, as a ledger node's reader uses it. It is the kernel's limit without privileges.
const PIPE_BYTES: usize = 1 << 20;

/// Text before the command: the pipe is its standard input, and is moved to descriptor 3.
const REDIRECT: &str = "exec 3<&0 0</dev/null";

/// A running command.
pub struct Consumer {
    command: String,
    pipe: Option<ChildStdin>,
    ended: Receiver<io::Result<ExitStatus>>,
}

impl Consumer {
    /// Starts `command` with the shell. Its standard input is empty, and it writes to the outputs of this process. When it ends, `cancel`
    /// ends the stream.
    pub fn start(command: &str, cancel: Cancel) -> Result<Consumer, Failure> {
        let failed = |error: io::Error| Failure::host(format!("--exec {command:?}: {error}"));
        let mut shell = spawn::command("/bin/sh");
        shell.arg("-c").arg(format!("{REDIRECT}\n{command}")).stdin(Stdio::piped());
        let mut child = shell.spawn().map_err(failed)?;
        let pipe = child
            .stdin
            .take()
            .ok_or_else(|| Failure::host(format!("--exec {command:?}: its standard input is not a pipe")))?;
        // A pipe of 64 KiB also works, but with more wake-ups.
        let _ = process::set_pipe_bytes(pipe.as_fd(), PIPE_BYTES);
        let (tell, ended) = channel();
        let watch = move |mut child: Child| {
            let _ = tell.send(child.wait());
            cancel.cancel();
        };
        let thread = std::thread::Builder::new().name("sluice-consumer".into());
        thread.spawn(move || watch(child)).map_err(failed)?;
        Ok(Consumer { command: command.into(), pipe: Some(pipe), ended })
    }

    /// Writes a ledger after its record mark. If the command is slow, only this client waits. Returns whether the command still reads.
    pub fn write(&mut self, ledger: &[u8]) -> Result<bool, Failure> {
        let Some(pipe) = &mut self.pipe else { return Ok(false) };
        match pipe.write_all(&meta_stream::mark(ledger.len())).and_then(|()| pipe.write_all(ledger)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(Failure::host(format!("--exec {:?}: {error}", self.command))),
        }
    }

    /// Ends the command's input and waits for the command. Its result is the result of the run.
    pub fn finish(mut self) -> Outcome {
        self.pipe = None;
        let command = &self.command;
        match self.ended.recv() {
            Ok(Ok(status)) if status.success() => Ok(Exit::Done),
            Ok(Ok(status)) => Err(Failure::host(format!("--exec {command:?}: {status}"))),
            Ok(Err(error)) => Err(Failure::host(format!("--exec {command:?}: {error}"))),
            Err(_) => Err(Failure::host(format!("--exec {command:?}: the thread that waits for it has failed"))),
        }
    }
}
