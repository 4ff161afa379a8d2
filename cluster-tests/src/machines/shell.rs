//! A shell on a machine, for running commands exactly as the documentation gives them.
//!
//! The machine has its own /etc, /var/lib, /usr/local/bin and /root. All other paths belong to the host, and a script
//! must not change them. The command `holdfast` runs the binary under test. There is no systemd. Instead, the script
//! [`SYSTEMCTL`] imitates `systemctl` and starts the services that unit files describe.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use super::leftovers;
use super::machine::Machine;
use crate::programs;

/// Each machine's private directories, as (subdirectory that stores the files, path at which it is mounted).
const OWN: [(&str, &str); 4] =
    [("etc", "/etc"), ("lib", "/var/lib"), ("bin", "/usr/local/bin"), ("home", "/root")];
/// The path at which scripts on a machine find the binary under test.
const PROGRAM: &str = "/usr/local/bin/holdfast";
/// Shell wrapper that bind-mounts the machine's private directories, and then runs the caller's script.
const ENTER: &str = "\
while [ \"$1\" != -- ]; do mount --bind \"$1\" \"$2\"; shift 2; done; shift
cd /root; exec sh -eu -c \"$1\"";
/// A script that imitates `systemctl`, so that unit files can be run without systemd.
const SYSTEMCTL: &str = include_str!("systemctl");

/// A script's output and result.
#[derive(Debug)]
pub struct Said {
    /// Whether all commands of the script succeeded.
    pub success: bool,
    /// Standard output and standard error, interleaved.
    pub text: String,
}

impl Machine {
    /// Runs a shell script on this machine as root, and blocks until the script ends. The script stops at the first
    /// failed command. Background processes keep running.
    ///
    /// # Errors
    /// If the script cannot be run.
    pub fn shell(&self, script: &str) -> anyhow::Result<Said> {
        let root = self.dir().join("root");
        if !root.exists() {
            furnish(&root).context("make directories for a machine")?;
        }
        let said = self.dir().join("shell.log");
        let out = File::create(&said)?;
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "--propagation", "private", "sh", "-eu", "-c", ENTER, "sh"]);
        for (own, place) in OWN {
            shell.arg(root.join(own)).arg(place);
        }
        // Bind-mount the binary. A symlink would point into the build directory, which may be closed to other users.
        shell.arg(programs::holdfast()?).arg(PROGRAM);
        shell.args(["--", script]).envs([("HOME", "/root"), crate::PATIENCE]).stdin(Stdio::null());
        shell.envs(crate::slow_elections()).stdout(out.try_clone()?).stderr(out);
        let status = self.namespace().run(|| shell.status().context("run unshare"))?;
        for pid in self.namespace().processes()? {
            leftovers::note(self.site(), pid)?;
        }
        let text = String::from_utf8_lossy_owned(std::fs::read(&said)?);
        Ok(Said { success: status.success(), text })
    }
}

/// Populates a machine's private directories.
fn furnish(root: &Path) -> anyhow::Result<()> {
    for (own, _) in OWN.iter().skip(1) {
        std::fs::create_dir_all(root.join(own))?;
    }
    let copied = Command::new("cp").args(["-a", "/etc"]).arg(root.join("etc")).status()?;
    ensure!(copied.success(), "cp -a /etc");
    let bin = root.join("bin");
    // Create an empty file as the mount point for the `holdfast` binary.
    File::create(bin.join("holdfast"))?;
    let systemctl = bin.join("systemctl");
    std::fs::write(&systemctl, SYSTEMCTL)?;
    std::fs::set_permissions(&systemctl, Permissions::from_mode(0o755))?;
    Ok(())
}
