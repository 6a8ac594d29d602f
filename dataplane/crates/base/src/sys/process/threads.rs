//! Gives a list of jobs to several threads.

use std::sync::Mutex;

/// Returns the results in the order of the jobs. Each thread has its own `State`.
///
/// The caller is one of the threads, so the work also ends if the host refuses all others. They inherit its CPUs and its priority
/// (sched_setaffinity(2), getpriority(2)).
pub fn map_in_order<Job: Send, State: Default, Done: Send>(
    jobs: Vec<Job>,
    threads: usize,
    work: impl Fn(&mut State, Job) -> Done + Sync,
) -> Vec<Done> {
    let threads = threads.min(jobs.len());
    let jobs = Mutex::new(jobs.into_iter().enumerate());
    let next_job = || jobs.lock().expect("no job runs under the lock").next();
    let take_jobs = || {
        let mut state = State::default();
        Vec::from_iter(std::iter::from_fn(next_job).map(|(index, job)| (index, work(&mut state, job))))
    };

    let mut done = std::thread::scope(|scope| {
        let start = |_| std::thread::Builder::new().name("sluice-worker".into()).spawn_scoped(scope, take_jobs).ok();
        let others = Vec::from_iter((1..threads).map_while(start));
        let mut done = take_jobs();
        done.extend(others.into_iter().flat_map(|thread| thread.join().expect("a worker has panicked")));
        done
    });
    done.sort_unstable_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, done)| done).collect()
}
