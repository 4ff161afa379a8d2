//! Lanes: threads for reads whose cost grows with the state, so that they delay neither heartbeats nor writes.
//!
//! A lane is a runtime with one thread, which starts at its first use. All its callers together take one core at most.
//! Tasks that its work spawns, such as the producer of a stream, stay on the lane. A lane has timers, but no sockets.

use std::sync::OnceLock;

use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinError, JoinSet};

/// Builds lists, their pages and exports.
pub(crate) static LISTS: Lane = Lane::new("lists");
/// Counts rows for `Status` and the metrics. They must not wait behind a long list, or the node would seem to be down.
pub(crate) static COUNTS: Lane = Lane::new("counts");

pub(crate) struct Lane {
    name: &'static str,
    runtime: OnceLock<Runtime>,
}

impl Lane {
    const fn new(name: &'static str) -> Lane {
        Lane { name, runtime: OnceLock::new() }
    }

    /// Runs `work` on this lane. Dropping the returned future cancels the work.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let runtime = self.runtime.get_or_init(|| {
            let mut builder = Builder::new_multi_thread();
            builder.worker_threads(1).thread_name(self.name).enable_time();
            builder.build().expect("a runtime without sockets opens no file")
        });
        let mut task = JoinSet::new();
        task.spawn_on(work, runtime.handle());
        let ended = task.join_next().await.expect("the set has a task");
        // The runtime is never dropped, so only a panic ends the task early.
        ended
            .map_err(JoinError::into_panic)
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    // guarantee: monitoring-never-blocks
    #[tokio::test]
    async fn a_long_list_delays_no_count_and_an_abandoned_one_never_runs() {
        let ((begin, begun), (release, released)) = (oneshot::channel(), mpsc::channel());
        let long =
            tokio::spawn(LISTS.run(async move { begin.send(()).ok().and(released.recv().ok()) }));
        begun.await.unwrap();
        assert_eq!(COUNTS.run(async { 7 }).await, 7);
        let (run, has_run) = oneshot::channel();
        assert_eq!(LISTS.run(async move { run.send(()) }).now_or_never(), None);
        release.send(()).unwrap();
        assert_eq!((long.await.unwrap(), has_run.await.ok()), (Some(()), None));
    }
}
