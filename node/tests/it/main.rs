//! Tests of the store on a real disk, in one executable.

mod boots;
mod dir;
mod log;
mod state;

use std::io;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use holdfast_node::store::{DataDir, DirError, Done};

const SOON: Duration = Duration::from_secs(60);

/// Starts a store operation, and blocks until its `Done` callback reports the result.
fn wait(call: impl FnOnce(Done)) -> io::Result<()> {
    let (send, receive) = mpsc::channel();
    call(Box::new(move |answer| drop(send.send(answer))));
    receive.recv_timeout(SOON).expect("an answer")
}

fn open_dir(path: &Path) -> Result<DataDir, DirError> {
    DataDir::open(path, Arc::new(|_: &str| {}))
}
