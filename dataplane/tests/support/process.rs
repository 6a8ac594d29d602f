//! A child process of a test: starts it, waits for it, signals it and kills it.
//!
//! Each wait ends at [`wait::BOUND`]. A failed test shows the log of each of its processes, and the state of each thread that still runs.

use std::fs;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::NamedTempFile;

use super::command::{command_in, text};
use super::wait;

/// A failed test shows this much of the end of each output: about 500 lines.
const SHOWN_BYTES_MAX: usize = 64 << 10;

/// A started program. Dropping it kills the program, and the processes that it has started.
pub struct Process {
    child: Child,
    /// The command line, for messages.
    line: String,
    /// Unlike a pipe, a file never blocks the program, and has each line as soon as it is written.
    printed: NamedTempFile,
    log: NamedTempFile,
}

impl Process {
    /// Starts `command`, and keeps its standard output and its log. Its standard input stays as the caller has set it.
    #[track_caller]
    pub fn start(command: &mut Command) -> Process {
        let printed = memory_file();
        command.stdout(printed.as_file().try_clone().expect("a second handle"));
        Process::spawn(command, printed)
    }

    /// Starts `sluice` with these words, and with the log level `debug`.
    #[track_caller]
    pub fn sluice(args: &[&str]) -> Process {
        Process::sluice_in(Path::new("."), args)
    }

    /// The same in `folder`.
    #[track_caller]
    pub fn sluice_in(folder: &Path, args: &[&str]) -> Process {
        Process::start(command_in(folder, args).env("SLUICE_LOG", "debug"))
    }

    /// As [`Process::start`], with another standard output, such as a pipe for [`Process::output`].
    #[track_caller]
    pub fn start_to(command: &mut Command, output: impl Into<Stdio>) -> Process {
        Process::spawn(command.stdout(output), memory_file())
    }

    /// Runs `command` to its end, with a pipe as its standard output.
    #[track_caller]
    pub fn run(command: &mut Command) -> Output {
        Process::start_to(command, Stdio::piped()).finish()
    }

    #[track_caller]
    fn spawn(command: &mut Command, printed: NamedTempFile) -> Process {
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let line = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
        let log = memory_file();

        let started = command.stderr(log.as_file().try_clone().expect("a second handle")).spawn();
        // The command would keep the writing end of a caller's pipe open.
        command.stdout(Stdio::null());
        match started {
            Ok(child) => Process { child, line, printed, log },
            Err(error) => panic!("cannot start {line}: {error}"),
        }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its standard error so far.
    pub fn log(&self) -> String {
        text(&contents(&self.log))
    }

    /// Its standard output so far, after [`Process::start`].
    pub fn printed(&self) -> String {
        text(&contents(&self.printed))
    }

    /// Takes the pipe to its standard input.
    pub fn input(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("a piped input")
    }

    /// Takes the pipe from its standard output.
    pub fn output(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("a piped output")
    }

    /// How it has ended. `None` while it runs.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child")
    }

    /// Waits until `look` gives something. Fails at once if the program ends before that.
    #[track_caller]
    pub fn until<T>(&mut self, what: &str, mut look: impl FnMut(&Process) -> Option<T>) -> T {
        let found = wait::until(what, || {
            // In this order, the last look sees all that the program has done.
            let ended = self.ended();
            look(self).map(Ok).or(ended.map(Err))
        });
        match found {
            Ok(found) => found,
            Err(status) => panic!("{what}: {} has ended before that ({status})", self.line),
        }
    }

    /// Waits until its log has these words.
    #[track_caller]
    pub fn logs(&mut self, words: &str) {
        self.until(&format!("the log has {words:?}"), |process| process.log().contains(words).then_some(()));
    }

    /// Waits until `sluice` handles SIGINT and SIGTERM itself. Before that, they would kill it.
    #[track_caller]
    pub fn takes_signals(&mut self) {
        // The mask of blocked signals proves nothing: the process also blocks them while it starts a thread.
        self.until("the process takes signals", |process| {
            let descriptors = fs::read_dir(format!("/proc/{}/fd", process.id())).ok()?;
            let mut targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
            targets.find(|target| target.as_os_str() == "anon_inode:[signalfd]")
        });
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.id() as i32), signal).expect("our own child");
    }

    /// Sends SIGSTOP, and waits until each thread has stopped. On a busy host some still work long after the signal.
    #[track_caller]
    pub fn halt(&self) {
        self.signal(Signal::SIGSTOP);
        wait::wait("all threads are stopped", || threads(self.id()).iter().all(|thread| thread.state == 'T'));
    }

    /// Waits for its end.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let what = format!("the end of {}", self.line);
        wait::until(&what, || self.ended())
    }

    /// Closes its standard input, waits for its end, and returns what it has written.
    #[track_caller]
    pub fn finish(mut self) -> Output {
        drop(self.child.stdin.take());
        let reader = self.child.stdout.take().map(|mut pipe| {
            std::thread::spawn(move || {
                let mut bytes = Vec::new();
                pipe.read_to_end(&mut bytes).expect("a pipe");
                bytes
            })
        });

        let status = self.wait();
        let stdout = match reader {
            Some(reader) => {
                // A process that the program has left behind can hold the pipe.
                wait::wait("the end of the output", || reader.is_finished());
                reader.join().expect("the output")
            }
            None => contents(&self.printed),
        };
        Output { status, stdout, stderr: contents(&self.log) }
    }

    /// Sends a signal that ends it, and then does as [`Process::finish`].
    #[track_caller]
    pub fn stop(self, signal: Signal) -> Output {
        self.signal(signal);
        self.finish()
    }

    /// Sends SIGTERM, and returns the exit code.
    #[track_caller]
    pub fn terminate(self) -> Option<i32> {
        self.stop(Signal::SIGTERM).status.code()
    }

    /// Ends it with SIGKILL, if it still runs.
    pub fn kill(mut self) -> ExitStatus {
        self.child.kill().expect("our own child");
        self.wait()
    }

    /// Its state, its threads, and the end of each output.
    pub fn report(&mut self) -> String {
        let mut report = match self.child.try_wait() {
            Ok(Some(status)) => format!("--- {} has ended ({status})\n", self.line),
            _ => format!("--- {} still runs\n{}", self.line, thread_table(self.id())),
        };

        for (name, file) in [("output", &self.printed), ("log", &self.log)] {
            let bytes = contents(file);
            if !bytes.is_empty() {
                let shown = &bytes[bytes.len().saturating_sub(SHOWN_BYTES_MAX)..];
                report += &format!("its {name} ({} bytes):\n", bytes.len());
                // Indented, because `cargo xtask` would count the result line of a child that is a test program.
                report.extend(text(shown).lines().map(|line| format!("  {line}\n")));
            }
        }
        report
    }
}

impl Drop for Process {
    /// Prints also without a failure, because the test can still fail. The harness then shows only the output of failed tests.
    fn drop(&mut self) {
        let shows_all = std::env::args().any(|word| word == "--nocapture");
        if std::thread::panicking() || !shows_all {
            eprint!("{}", self.report());
        }

        if let Ok(None) = self.child.try_wait() {
            kill_with_descendants(self.id());
            let _ = self.child.wait();
        }
    }
}

/// It has a name, because `sluice` refuses to move a cursor past what it has written to a deleted file.
fn memory_file() -> NamedTempFile {
    NamedTempFile::with_prefix_in("sluice-test-output-", super::memory_folder()).expect("a file for an output")
}

/// Reads without moving the position, which the program shares.
fn contents(file: &NamedTempFile) -> Vec<u8> {
    let file = file.as_file();
    let mut bytes = vec![0; file.metadata().expect("an open file").len() as usize];
    file.read_exact_at(&mut bytes, 0).expect("the file only grows");
    bytes
}

/// A thread, as its folder in /proc shows it (proc_pid_task(5)).
struct Thread {
    id: String,
    name: String,
    /// `R` runs or waits for a CPU, `S` sleeps, `D` waits for a disk, `T` is stopped (proc_pid_stat(5)).
    state: char,
    /// The kernel's function in which it sleeps.
    wchan: String,
    children: Vec<u32>,
}

impl Thread {
    /// `None` if the thread has just ended.
    fn read(folder: &Path) -> Option<Thread> {
        let file = |name| fs::read_to_string(folder.join(name)).unwrap_or_default();
        let stat = file("stat");
        let (id, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;

        let children = file("children").split_whitespace().filter_map(|child| child.parse().ok()).collect();
        Some(Thread { id: id.into(), name: name.into(), state: rest.chars().next()?, wchan: file("wchan"), children })
    }
}

fn threads(process: u32) -> Vec<Thread> {
    let folders = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    folders.filter_map(|folder| Thread::read(&folder.path())).collect()
}

/// A line for each thread of a process and of its descendants: `sluice` can be the child of `unshare` or of a shell.
fn thread_table(process: u32) -> String {
    let mut table = String::new();
    for Thread { id, name, state, wchan, children } in threads(process) {
        table += &format!("  process {process}, thread {id} {name:?}: state {state}, wchan {wchan}\n");
        table.extend(children.into_iter().map(thread_table));
    }
    table
}

/// The parent comes first, so that it starts no successor of a child.
fn kill_with_descendants(process: u32) {
    let children: Vec<u32> = threads(process).into_iter().flat_map(|thread| thread.children).collect();
    let _ = kill(Pid::from_raw(process as i32), Signal::SIGKILL);
    children.into_iter().for_each(kill_with_descendants);
}
