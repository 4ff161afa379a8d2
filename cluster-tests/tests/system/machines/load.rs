//! Background writes that keep running while a test restarts or reconfigures machines.

use std::time::Duration;

use holdfast_cluster_tests::machines::Site;
use holdfast_cluster_tests::scale;

use crate::support::writers::Writers;

/// Writers on all machines of a site.
pub(crate) struct Load(Writers);

impl Load {
    pub(crate) fn writers() -> usize {
        scale(64, 4)
    }

    pub(crate) async fn start(site: &Site) -> anyhow::Result<Load> {
        let clients: Vec<_> = (0..scale(8, 2)).map(|_| site.client()).collect();
        Ok(Load(Writers::start(&clients, Load::writers() / clients.len()).await?))
    }

    /// Waits until the writers have made another batch of writes. Tests call this between their steps.
    pub(crate) async fn go_on(&self) -> anyhow::Result<()> {
        self.0.go_on(scale(2_000, 12)).await
    }

    /// Stops the writers, and returns the result of [`Writers::end`].
    pub(crate) async fn end(self) -> anyhow::Result<(usize, Duration)> {
        self.0.end().await
    }
}
