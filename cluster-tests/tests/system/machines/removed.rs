//! A node that was removed while it was down learns of its removal when it starts.

use holdfast_cluster_tests::machines;

use super::{client_of, start, steady, turned_away, write};

#[test]
fn a_node_that_was_removed_while_it_was_down_ends() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        start(site, steady).await?;
        let removed = site.machine(3);
        removed.kill();
        let client = client_of(site, &[1, 2]);
        client.cluster().remove(3).await?;
        let peer = removed.peer_endpoint();
        turned_away(removed, &["--peer-addr", &peer], &["removed"]).await?;
        // The node is refused again, even with the original flags from its unit file.
        let join = ["--peer-addr", &peer, "--join", &site.machine(1).endpoint()];
        turned_away(removed, &join, &["removed"]).await?;
        write(&client, "after", 10).await.map(drop)
    })
}
