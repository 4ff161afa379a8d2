//! Clients that watch all changes, and resume on another node after a failure or at random.

use std::time::Duration;

use holdfast_node::sim::{self, Seen};
use rand::RngExt as _;

use super::Client;
use crate::history::Segment;

/// How long a watcher waits when no node is available.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) async fn watch(mut client: Client) {
    let mut cursor = 0;
    // When the clients are told to stop, keep watching until this watcher has caught up with the nodes.
    while client.goes_on() || client.is_behind(cursor) {
        let node = client.any_node();
        let Ok(mut watching) = client.shared.world.watch(node, cursor).await else {
            client.pause(PAUSE).await;
            continue;
        };
        let stays = Duration::from_millis(client.random.random_range(500..8000));
        let leaves = sim::now() + stays;
        let (watcher, revisions) = (client.number, Vec::new());
        let mut segment = Segment { watcher, node, after: cursor, revisions, through: cursor };
        let mut oldest_kept = None;
        while let Some(seen) = watching.next().await {
            match seen {
                Seen::Revision { number, events } => segment.revisions.push((number, events)),
                Seen::Through(through) => segment.through = through,
                Seen::Compacted { oldest } => oldest_kept = Some(oldest),
            }
            let over = !client.goes_on() && !client.is_behind(segment.through);
            if oldest_kept.is_some() || sim::now() > leaves || over {
                break;
            }
        }
        cursor = segment.through;
        client.shared.recorder.lock().segments.push(segment);
        if let Some(oldest) = oldest_kept {
            client.pause(PAUSE).await;
            // The node has already discarded the events after `cursor`. Sometimes skip them, like a client that rereads
            // the state. Otherwise retry, because another node may still have them.
            if client.random.random_bool(0.3) {
                cursor = oldest - 1;
            }
        }
    }
}

impl Client {
    fn is_behind(&self, cursor: u64) -> bool {
        let world = &self.shared.world;
        let newest = world.ids().into_iter().filter_map(|id| world.applied(id));
        newest.map(|state| state.header().revision).max().is_some_and(|newest| newest > cursor)
    }
}
