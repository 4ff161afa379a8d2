//! Progress indicators for slow operations.
//!
//! On a terminal, an indicator appears after half a second: a bar if the total is known, and a spinner if not. Without
//! a terminal, a plain line is printed after two seconds, and then every ten seconds. Nothing is shown for quick
//! operations, or with `-o json`.

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::JoinHandle;

use super::escape::one_line;
use super::{Format, Output, stderr};
use crate::words::human;

const SPINNER_AFTER: Duration = Duration::from_millis(500);
const LINE_AFTER: Duration = Duration::from_secs(2);
const LINE_EVERY: Duration = Duration::from_secs(10);
/// The `indicatif` template of the progress bar, which is shown for a transfer of known size.
const BAR: &str = "{msg} [{bar:30}] {binary_bytes} of {binary_total_bytes} ({eta} left)";

/// A progress indicator, shown until it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    task: Option<JoinHandle<()>>,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// Like [`Progress::start`], but shows nothing without a terminal.
    pub(crate) fn on_terminal(output: Output, what: impl Into<String>) -> Self {
        match std::io::stderr().is_terminal() {
            true => Self::start(output, what),
            false => Self { task: None, bar: None },
        }
    }

    /// Starts an indicator with the text `what`, such as "waiting for 3 nodes". Needs the async runtime.
    pub(crate) fn start(output: Output, what: impl Into<String>) -> Self {
        let what = one_line(&what.into());
        Self::show(output, move || what.clone(), |bar, what| bar.set_message(what()))
    }

    /// Starts an indicator for a transfer, with a label such as "loading". `how_far` returns the bytes transferred and
    /// the total bytes, once they are known. Must be called inside the async runtime.
    pub(crate) fn bytes(
        output: Output,
        doing: &'static str,
        how_far: impl Fn() -> (u64, u64) + Clone + Send + 'static,
    ) -> Self {
        let line = {
            let how_far = how_far.clone();
            move || match how_far() {
                (_, 0) => "waiting for the cluster".to_owned(),
                (done, total) => format!("{doing}: {} of {}", mib(done), mib(total)),
            }
        };
        Self::show(output, line, move |bar, line| {
            let (done, total) = how_far();
            if total > 0 && bar.length().is_none() {
                // If the template is invalid, keep the spinner.
                if let Ok(style) = ProgressStyle::with_template(BAR) {
                    bar.set_style(style);
                }
            }
            if total > 0 {
                bar.set_length(total);
            }
            bar.set_position(done);
            bar.set_message(if total > 0 { doing.to_owned() } else { line() });
        })
    }

    fn show<L: Fn() -> String + Send + 'static>(
        output: Output,
        line: L,
        draw: impl Fn(&ProgressBar, &L) + Send + 'static,
    ) -> Self {
        if output.format != Format::Text {
            return Self { task: None, bar: None };
        }
        let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        if !std::io::stderr().is_terminal() || dumb || !stderr::may_block() {
            return Self { task: Some(tokio::spawn(print_lines(line))), bar: None };
        }
        let bar = ProgressBar::new_spinner();
        let spinning = spin(bar.clone(), move |bar| draw(bar, &line));
        Self { task: Some(tokio::spawn(spinning)), bar: Some(bar) }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }
}

async fn spin(bar: ProgressBar, draw: impl Fn(&ProgressBar)) {
    tokio::time::sleep(SPINNER_AFTER).await;
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
        bar.set_style(style);
    }
    while !bar.is_finished() {
        draw(&bar);
        bar.tick();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn print_lines(line: impl Fn() -> String) {
    let begin = Instant::now();
    tokio::time::sleep(LINE_AFTER).await;
    loop {
        stderr::line(&format!("{} ({})", line(), human(begin.elapsed())));
        tokio::time::sleep(LINE_EVERY).await;
    }
}

/// Formats a byte count for display.
fn mib(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}
