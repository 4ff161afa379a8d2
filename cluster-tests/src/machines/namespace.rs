//! A named network namespace, as created by ip-netns(8).

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The directory in which `ip netns` keeps one file for each named namespace.
const NAMED: &str = "/run/netns";

/// A network namespace. Dropping this value removes the name. The namespace disappears when its last process exits.
#[derive(Debug)]
pub(super) struct Namespace {
    name: String,
}

impl Namespace {
    pub(super) fn create(name: String) -> anyhow::Result<Namespace> {
        ip(&["netns", "add", &name], "")?;
        Ok(Namespace { name })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Runs ip(8) commands in the namespace, one per line.
    pub(super) fn ip(&self, commands: &str) -> anyhow::Result<()> {
        let done = ip(&["-n", &self.name, "-batch", "-"], commands);
        done.map(drop).with_context(|| commands.to_owned())
    }

    /// Runs tc(8) commands in the namespace, one per line.
    pub(super) fn tc(&self, commands: &str) -> anyhow::Result<()> {
        ip(&["netns", "exec", &self.name, "tc", "-batch", "-"], commands).map(drop)
    }

    /// Runs nft(8) commands in the namespace.
    pub(super) fn nft(&self, commands: &str) -> anyhow::Result<()> {
        ip(&["netns", "exec", &self.name, "nft", "--file", "-"], commands).map(drop)
    }

    /// Appends nft(8) rules, one per line, to the chain of a hook such as `input`.
    pub(super) fn filter(&self, hook: &str, rules: &str) -> anyhow::Result<()> {
        let chain = format!("chain {hook} {{\ntype filter hook {hook} priority 0\n{rules}}}");
        self.nft(&format!("table ip faults {{\n{chain}\n}}\n"))
    }

    /// Changes one of the namespace's settings below `net.ipv4`.
    pub(super) fn set_ipv4(&self, setting: &str, value: &str) -> anyhow::Result<()> {
        let path = format!("/proc/sys/net/ipv4/{setting}");
        self.run(|| std::fs::write(&path, value).with_context(|| format!("write {path}")))
    }

    /// The ids of all processes in the namespace.
    pub(super) fn processes(&self) -> anyhow::Result<Vec<u32>> {
        let pids = ip(&["netns", "pids", &self.name], "")?;
        Ok(pids.lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Moves this thread into the namespace permanently. Threads and processes started from this thread inherit the
    /// namespace.
    pub(super) fn move_here(&self) -> anyhow::Result<()> {
        let path = Path::new(NAMED).join(&self.name);
        let namespace = File::open(&path).with_context(|| format!("open {}", path.display()))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .with_context(|| format!("enter {}", self.name))
    }

    /// Runs a function in the namespace, and waits for its result.
    pub(super) fn run<T: Send>(
        &self,
        job: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let run = || self.move_here().and_then(|()| job());
        let ended = std::thread::scope(|scope| scope.spawn(run).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        delete(&self.name);
    }
}

/// Runs `ip netns delete`. The namespace itself lives on until its last process exits.
pub(super) fn delete(name: &str) {
    if let Err(error) = ip(&["netns", "delete", name], "") {
        eprintln!("{error:#}");
    }
}

/// Lists all named network namespaces on this host.
pub(super) fn names() -> Vec<String> {
    // The directory does not exist until a namespace has been created.
    let Ok(entries) = std::fs::read_dir(NAMED) else { return Vec::new() };
    entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Runs ip(8) with this input, and returns what it prints.
fn ip(args: &[&str], input: &str) -> anyhow::Result<String> {
    // `ip` is not on every user's path.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let mut child = Command::new("ip")
        .args(args)
        .env("PATH", path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("run ip (iproute2)")?;
    // Stdin is closed at the end of this statement, so `ip` sees the end of its input.
    child.stdin.take().context("its input is a pipe")?.write_all(input.as_bytes())?;
    let output = child.wait_with_output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {}: {}", args.join(" "), said.trim());
    Ok(String::from_utf8(output.stdout)?)
}
