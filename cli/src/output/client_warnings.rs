//! Prints the client library's warnings about names. A command reports the library's other events in its own words.

use std::fmt::Debug;

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::Output;

const TARGET: &str = "holdfast_client::names";

struct Notes(Output);

/// Prints this thread's warnings as notes, until the guard is dropped.
pub(crate) fn print(output: Output) -> DefaultGuard {
    let wanted = Targets::new().with_target(TARGET, LevelFilter::WARN);
    tracing::subscriber::set_default(
        tracing_subscriber::registry().with(Notes(output)).with(wanted),
    )
}

impl<S: Subscriber> Layer<S> for Notes {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |_: &Field, message: &dyn Debug| {
            self.0.note(&holdfast_proto::secrets::redacted(&format!("warning: {message:?}")));
        });
    }
}
