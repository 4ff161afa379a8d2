//! Notifies a service manager that the node has started (sd_notify(3)).
//!
//! The node notifies once its data directory has passed the startup checks, or once it is waiting to join a cluster. It
//! does not wait for a quorum, because the other machines may be down for longer than the start timeout.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use crate::runtime;

/// After this long, a node that is still starting reports readiness anyway. Otherwise systemd would kill it at 90 s.
const START_MAX: Duration = Duration::from_secs(60);

/// The readiness notification, which is sent at most once. Dropping this value does not send the notification.
pub(super) struct Ready {
    due: Arc<Notify>,
    sending: runtime::JoinHandle<()>,
}

impl Ready {
    pub(super) fn new() -> Ready {
        let (due, deadline) = (Arc::new(Notify::new()), runtime::now() + START_MAX);
        let told = Arc::clone(&due);
        let sending = runtime::spawn(async move {
            runtime::until(deadline, told.notified()).await;
            if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
                tracing::warn!(
                    "cannot tell the service manager that the node has started: {error}"
                );
            }
        });
        Ready { due, sending }
    }

    pub(super) fn tell(&self) {
        self.due.notify_one();
    }
}

impl Drop for Ready {
    fn drop(&mut self) {
        self.sending.abort();
    }
}
