//! The image without a compose file: its default command, the line for tests, and commands as process 1.

use anyhow::Context as _;
use holdfast_cluster_tests::machines;

use super::engine::Engine;
use super::files::{block, compose};

/// `first` runs holdfast as process 1. `start TEXT` leaves it running once it has printed the text, and sets `$pid`.
const FUNCTIONS: &str = r#"
first() { exec timeout -s KILL 120 unshare --pid --fork sh ./0/enter holdfast "$@"; }
soon() { timeout 60 sh -c "until $1; do sleep 0.1; done"; }
start() {
  text=$1 && shift
  (umask 077 && : >"$1.log") # ui prints a secret, and cannot change the mode of root's file
  first "$@" >"$1.log" 2>&1 &
  soon "grep -qs '$text' $1.log" || { cat "$1.log" >&2 && exit 1; }
  pid=$(pgrep -P "$(pgrep -P $!)")
}
"#;

#[test]
fn errors_lead_to_a_test_node_that_works_as_process_1() -> anyhow::Result<()> {
    machines::test(1, async |site| {
        let engine = Engine::new(site, compose()?[..1].to_vec())?;
        let run = async |script: &str| engine.run(0, &format!("{FUNCTIONS}{script}"))?.await;
        let line = block("One container for tests")?.trim();
        let serve = &line[line.find("serve").context("no command")?..];
        run("first serve").await?.fails(2, &[line])?;
        run("first up").await?.fails(2, &[line])?;
        let denied = run(&format!("chown 5:6 0/root/data; first {serve}")).await?;
        denied.fails(9, &["runs as user 7480:7480", "/data belongs to 5:6 with mode 700"])?;

        let denied = run("inside holdfast trust new /data/trust").await?;
        denied.fails(9, &["/data belongs to 5:6"])?;

        let script = format!(
            r#"chown 7480:7480 0/root/data
            start 'serves clients' {serve}
            node=$pid job=$!
            inside holdfast state set demo greeting 7 >&2
            nsenter --pid --target "$node" setsid --fork true
            soon "! pgrep -P $node -x 'true|setsid' >&2"
            for command in 'status --watch' 'ui --no-open'; do
              start . $command
              kill "$pid"
              wait $! || echo $?
            done
            kill "$node"
            wait "$job"
            inside holdfast up -n 1 >&2 && inside holdfast down >&2"#
        );
        assert_eq!(run(&script).await?.ok()?, "143\n143\n");
        Ok(())
    })
}
