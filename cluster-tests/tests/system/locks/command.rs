//! Tests `holdfast lock` with terminal keystrokes, and with other lock holders. See also `transcripts/node/lock.txt`.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, Options, PATIENCE, holdfast};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Whether a test script runs with or without a terminal.
#[derive(Debug, Clone, Copy)]
enum Launcher {
    /// In a session without a terminal.
    Cron,
    Terminal,
}

/// A running bash script. Its variable `$H` has the path of the `holdfast` binary.
struct Shell {
    child: Child,
    said: String,
}

impl Shell {
    fn start(cluster: &Cluster, launcher: Launcher, script: &str) -> anyhow::Result<Shell> {
        // Reset signal handling, because the tests themselves may run with SIGINT and SIGQUIT ignored.
        let bash = r#"exec env --default-signal bash -c "$SCRIPT" 2>&1"#;
        let (program, args) = match launcher {
            Launcher::Cron => ("setsid", ["-w", "sh", "-c", bash]),
            Launcher::Terminal => ("script", ["/dev/null", "-q", "-c", bash]),
        };
        let child = Command::new(program)
            .args(args)
            .envs([("SCRIPT", script), ("SHELL", "/bin/sh"), ("NO_COLOR", "1"), PATIENCE])
            .env("H", holdfast()?)
            .env("HOLDFAST_ENDPOINTS", cluster.endpoints().join(","))
            .current_dir(cluster.dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Shell { child, said: String::new() })
    }

    /// Reads more of the script's output. Returns false once no process can write any more output.
    async fn read(&mut self) -> anyhow::Result<bool> {
        let (stdout, mut bytes) = (self.child.stdout.as_mut().context("stdout")?, Vec::new());
        let read = timeout(HANG, stdout.read_buf(&mut bytes)).await;
        let count = read.with_context(|| format!("it hangs after {:?}", self.said))??;
        self.said += &String::from_utf8_lossy(&bytes).replace('\r', "");
        Ok(count > 0)
    }

    /// Waits until the script prints `prompt`, and then types `keys`.
    async fn answer(&mut self, prompt: &str, keys: &str) -> anyhow::Result<()> {
        while !self.said.contains(prompt) {
            ensure!(self.read().await?, "no {prompt:?} in {:?}", self.said);
        }
        Ok(self.child.stdin.as_mut().context("stdin")?.write_all(keys.as_bytes()).await?)
    }

    /// Waits for the script to end, and returns all its output.
    async fn end(mut self) -> anyhow::Result<String> {
        while self.read().await? {}
        self.child.wait().await?;
        Ok(self.said)
    }
}

// After Ctrl-C, the calling script must not continue with its next command.
#[tokio::test(flavor = "multi_thread")]
async fn command_reads_the_terminal_and_obeys_its_keys() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let script = r#"
        set -m
        "$H" lock a --ttl 600s -- sh -c 'echo first?; read -r a; echo "$a?"; read -r b; echo "$b!"'
        echo "stopped $?"
        fg >/dev/null
        echo "ended $?"
        set +m
        "$H" lock a --ttl 600s -- sh -c 'echo last?; read -r c'
        echo went on"#;
    let mut shell = Shell::start(&cluster, Launcher::Terminal, script)?;
    shell.answer("first?\n", "second\n").await?;
    shell.answer("second?\n", "\x1a").await?;
    shell.answer("stopped 148\n", "third\n").await?;
    shell.answer("third!\nended 0\n", "").await?;
    shell.answer("last?\n", "\x03").await?;
    let said = shell.end().await?;
    ensure!(!said.contains("went on"), "{said}");
    ensure!(cluster.client().locks().get("a").await?.is_none(), "the lock stays taken");
    cluster.finish().await
}

// guarantee: lock-capacity, visible-lock-holders
#[tokio::test(flavor = "multi_thread")]
async fn readers_share_a_lock_and_all_say_who_they_are() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let script = r#"
        "$H" lock -s db --label $'dump\e[31m' -- "$H" lock -sn db -- sh -c 'echo in; read -r _' secret
        echo "readers $?""#;
    let mut readers = Shell::start(&cluster, Launcher::Cron, script)?;
    readers.answer("in\n", "").await?;
    let writer =
        Shell::start(&cluster, Launcher::Cron, r#"echo $$; exec "$H" lock -q db -- true"#)?;
    let locks = cluster.client().locks();
    cluster.wait("it waits", || async { locks.get("db").await.ok()??.waiting.pop() }).await?;
    // A new request for a shared lock must not overtake the exclusive request that is already waiting.
    cluster.run("lock -sn -E 75 db -- true")?.fails(75, &["held by others"])?;

    let (shown, listed) = (cluster.ok("lock show db")?, cluster.ok("lock list")?);
    let json = cluster.json("lock show db")?;
    readers.answer("", "\n").await?;
    ensure!(readers.end().await?.ends_with("readers 0\n"));
    let pid = writer.end().await?.trim().parse::<u64>()?;

    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_owned();
    let waits =
        format!(", shared, since |\n1 waiting\n  1. true on {host}, pid {pid}, exclusive, since ");
    ensure!(waits.split('|').all(|part| shown.contains(part)), "{shown}");
    let row: Vec<&str> = listed.lines().nth(3).context("three rows")?.split_whitespace().collect();
    ensure!(row[1] == "(waits)" && row.ends_with(&[&host, &pid.to_string(), "true"]), "{listed}");
    for text in [shown, listed] {
        ensure!(
            text.contains("dump") && !text.contains('\x1b') && !text.contains("secret"),
            "{text}"
        );
    }
    ensure!(json["holders"][1]["label"] == "sh" && json["holders"][1]["weight"] == "1", "{json}");
    ensure!(json["waiters"][0]["pid"] == pid && json["waiters"][0]["host"] == host, "{json}");

    // `lock show` also works for a lock whose name looks like a flag.
    let _odd = locks.lock("-a").hold().await?;
    let stale = cluster.run("lock release --lock=-a --fence 0")?;
    ensure!(stale.stderr.contains("holdfast lock show --lock=-a\n"), "{stale:?}");
    ensure!(cluster.ok("lock show --lock=-a")?.ends_with("\n0 waiting\n"));
    cluster.finish().await
}
