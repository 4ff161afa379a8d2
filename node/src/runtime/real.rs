//! The runtime of a real node: tokio.

use std::future::Future;
use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt as _;
pub(crate) use openraft_rt_tokio::TokioRuntime as Base;
pub(crate) use tokio::select;
use tokio::sync::oneshot;
pub(crate) use tokio::sync::watch;
use tokio::task::JoinError;
pub(crate) use tokio::task::{JoinHandle, yield_now};
pub(crate) use tokio::time::Instant;

/// The nice value of background threads, which get a tenth of the scheduling weight of other threads; see sched(7).
const BACKGROUND_NICE: i32 = 10;

/// Spawns a task. The caller must keep the handle, or let the task end with the node (see [`Tasks`](super::Tasks)).
pub(crate) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    tokio::spawn(future)
}

/// Runs blocking work (disk) off the runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The work is only cancelled when the runtime shuts down, and the runtime then drops this task too.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// Runs long work that is not latency-sensitive, such as receiving a snapshot, on a separate low-priority thread. The
/// low priority lets writes continue on machines with few cores.
pub(crate) async fn background<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, wait) = oneshot::channel();
    std::thread::Builder::new().name("background".to_owned()).spawn(move || {
        // On Linux this call affects only the calling thread.
        if let Err(error) = rustix::process::setpriority_process(None, BACKGROUND_NICE) {
            tracing::debug!(%error, "background work runs like any other");
        }
        // Ignore a failed send: the caller may have been cancelled, and then nobody needs the result.
        let _ = done.send(work());
    })?;
    wait.await.map_err(|_| io::Error::other("background work has panicked"))?
}

/// Runs `work` on this thread, and lets the thread's other tasks move elsewhere. Meant for work that rarely blocks.
pub(crate) async fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let flavor = tokio::runtime::Handle::current().runtime_flavor();
    if flavor != tokio::runtime::RuntimeFlavor::MultiThread {
        return work();
    }
    let done = tokio::task::block_in_place(work);
    // If the runtime shut down during `work`, this task's next timer would panic. The yield ends the task first.
    tokio::task::yield_now().await;
    done
}

pub(crate) async fn sleep(duration: Duration) {
    tokio::time::sleep(duration).await;
}

/// Sleeps until the time is a multiple of `period`, so that the periodic tasks of an idle node share one wake-up. The
/// sleep lasts 0.5 to 1.5 periods.
pub(crate) async fn next_period(period: Duration) {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(now);
    tokio::time::sleep_until(*ORIGIN + period_end(ORIGIN.elapsed(), period)).await;
}

/// The first multiple of `period` that is at least half a period after `elapsed`.
fn period_end(elapsed: Duration, period: Duration) -> Duration {
    let earliest = elapsed + period / 2;
    Duration::from_nanos_u128(earliest.as_nanos().next_multiple_of(period.as_nanos()))
}

/// The future's result, or `None` once the deadline has passed.
pub(crate) fn until<F: Future>(
    deadline: Instant,
    future: F,
) -> impl Future<Output = Option<F::Output>> {
    // An `async fn` would have room for `future` twice.
    tokio::time::timeout_at(deadline, future).map(Result::ok)
}

pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Wall-clock time in milliseconds since 1970, for display only.
pub(crate) fn wall_ms() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since_epoch.map_or(0, |elapsed| u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
    }

    #[test]
    fn periods_end_together_and_never_at_once() {
        let ms = Duration::from_millis;
        let ends = [1000, 1001, 1125, 1126].map(|elapsed| period_end(ms(elapsed), ms(250)));
        assert_eq!(ends, [1250, 1250, 1250, 1500].map(ms));
    }

    // A panic during the shutdown would make a cleanly stopped node exit with code 70.
    #[test]
    fn blocking_work_that_comes_after_the_shutdown_is_no_panic() {
        let runtime = runtime();
        let handle = runtime.handle().clone();
        drop(runtime);
        let _inside = handle.enter();
        assert_eq!(blocking(|| 1).now_or_never(), None);
    }

    #[test]
    #[should_panic = "of the work"]
    fn a_panic_of_blocking_work_is_passed_on() {
        runtime().block_on(blocking(|| panic!("of the work")));
    }

    #[test]
    fn work_in_place_that_outlasts_the_runtime_ends_its_task() {
        let runtime = runtime();
        let (begun, has_begun) = mpsc::channel();
        let (release, released) = mpsc::channel();
        let task = runtime.spawn(async move {
            in_place(move || begun.send(()).ok().and(released.recv().ok())).await;
            sleep(Duration::from_secs(3600)).await;
        });
        has_begun.recv().expect("it begins");
        // The shutdown returns only at its timeout, because the work blocks a thread.
        runtime.shutdown_timeout(Duration::from_millis(200));
        release.send(()).expect("it waits");
        let ended = self::runtime().block_on(task).expect_err("it does not finish");
        assert!(ended.is_cancelled(), "{ended}");
    }
}
