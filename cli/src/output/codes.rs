//! Exit codes and error codes, which scripts rely on.
//!
//! Every error that the binary prints carries one [`Code`]. The code names a section of the runbook and determines the
//! exit code. Invariants:
//! - Each code has exactly one exit code, from the table in `holdfast help`.
//! - [`Code::ALL`] holds every code, and the runbook has a section for each (tested).
//!
//! Each error's message is defined at the place that reports the error.

/// The exit status of the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded. If it asked a question, the answer is yes.
    Done,
    /// The answer is no: something is absent, a comparison failed, or the caller is not the owner.
    No,
    /// The command line or a configuration file is wrong.
    Usage,
    /// No node answered.
    Unreachable,
    /// Nodes answer, but the cluster cannot write.
    CannotWrite,
    /// The cluster refused the call, e.g. a write with a stale fence or over a limit, or removing a needed member.
    Refused,
    /// The cluster is not healthy, but writes work.
    Degraded,
    /// A write was sent and its outcome is not known.
    Unknown,
    /// The data cannot be used: it is corrupt, belongs to another cluster, or was copied.
    BadData,
    /// A conflict, such as a port or directory in use, or a cluster that is already up.
    InTheWay,
    /// A bug in Holdfast.
    Bug,
    /// Ended by SIGINT.
    Interrupted,
    /// Ended by SIGTERM.
    Terminated,
    /// `holdfast` ran a program for the user, for example under a lock, and passes on that program's exit code.
    OfCommand(u8),
}

impl Exit {
    /// Returns the numeric exit code of the process.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::No => 1,
            Self::Usage => 2,
            Self::Unreachable => 3,
            Self::CannotWrite => 4,
            Self::Refused => 5,
            Self::Degraded => 6,
            Self::Unknown => 7,
            Self::BadData => 8,
            Self::InTheWay => 9,
            Self::Bug => 70,
            Self::Interrupted => 130,
            Self::Terminated => 143,
            Self::OfCommand(code) => code,
        }
    }
}

/// The exit codes as `holdfast help` prints them.
pub(crate) const EXIT_TABLE: &str = "\
Exit codes:
  0    done, or yes
  1    the answer is no (absent, lost, not the owner)
  2    usage
  3    no node answered
  4    nodes answer, the cluster cannot write
  5    refused (credential, stale fence, limit, a member that cannot be spared)
  6    not healthy (degraded), but writes work
  7    outcome unknown
  8    bad data (corrupt, foreign cluster, copied directory)
  9    in the way (port or directory in use, already up)
  70   bug
  130, 143   ended by a signal";

macro_rules! codes {
    ($($variant:ident $name:literal $exit:ident),* $(,)?) => {
        /// The code of an error, as in `error[no-quorum]`. The runbook has a section of the same name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Code { $(#[doc = $name] $variant),* }

        impl Code {
            /// All codes, in runbook order.
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),*];

            /// The code as it is printed.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// The exit status for this error.
            pub(crate) const fn exit(self) -> Exit {
                match self { $(Self::$variant => Exit::$exit),* }
            }
        }
    };
}

codes! {
    Absent "absent" No,
    Claimed "claimed" No,
    NotOwner "not-owner" No,
    LeaseHeld "lease-held" No,
    BeingCreated "being-created" No,
    CommandFailed "command-failed" No,
    LockTaken "lock-taken" No,
    InUse "in-use" No,
    NotWaiting "not-waiting" No,
    NotMoved "not-moved" No,
    NoLocalCluster "no-local-cluster" No,
    NoSuchNode "no-such-node" No,
    NotRunning "not-running" No,
    NoNetwork "no-network" No,
    Usage "usage" Usage,
    BadConfig "bad-config" Usage,
    BadCredential "bad-credential" Usage,
    BadJoinLine "bad-join-line" Usage,
    BadSeed "bad-seed" Usage,
    LoopbackOnly "loopback-only" Usage,
    BadRequest "bad-request" Usage,
    NotJson "not-json" Usage,
    NoClusterHere "no-cluster-here" Usage,
    NoPython "no-python" Usage,
    Unreachable "unreachable" Unreachable,
    NoQuorum "no-quorum" CannotWrite,
    Overloaded "overloaded" CannotWrite,
    NotReady "not-ready" CannotWrite,
    Unauthenticated "unauthenticated" Refused,
    Forbidden "forbidden" Refused,
    ForeignUser "foreign-user" Refused,
    NotInvited "not-invited" Refused,
    InitRefused "init-refused" Refused,
    StaleFence "stale-fence" Refused,
    LeaseLost "lease-lost" Refused,
    CheckFailed "check-failed" Refused,
    CreationLost "creation-lost" Refused,
    ImportConflict "import-conflict" Refused,
    SessionExpired "session-expired" Refused,
    QuorumAtRisk "quorum-at-risk" Refused,
    IdUsedBefore "id-used-before" Refused,
    JoinFailed "join-failed" Refused,
    OldRelease "old-release" Refused,
    Removed "removed" Refused,
    Compacted "compacted" Refused,
    LimitReached "limit-reached" Refused,
    QuotaFull "quota-full" Refused,
    DiskFull "disk-full" Refused,
    Refused "refused" Refused,
    Degraded "degraded" Degraded,
    OutcomeUnknown "outcome-unknown" Unknown,
    ForeignCluster "foreign-cluster" BadData,
    CopiedDirectory "copied-directory" BadData,
    OutdatedDirectory "outdated-directory" BadData,
    ConflictingHistory "conflicting-history" BadData,
    WipedDirectory "wiped-directory" BadData,
    OtherNode "other-node" BadData,
    BadIdentity "bad-identity" BadData,
    NewerFormat "newer-format" BadData,
    StoreDamaged "store-damaged" BadData,
    StoreMissing "store-missing" BadData,
    DiskFailed "disk-failed" BadData,
    BadData "bad-data" BadData,
    BadBackup "bad-backup" BadData,
    Replaced "replaced" BadData,
    BadExport "bad-export" BadData,
    BuildbotDatabase "buildbot-database" BadData,
    NodeFault "node-fault" BadData,
    PortInUse "port-in-use" InTheWay,
    CannotListen "cannot-listen" InTheWay,
    AlreadyAMember "already-a-member" InTheWay,
    ForeignDirectory "foreign-directory" InTheWay,
    DataDirInUse "data-dir-in-use" InTheWay,
    DataDirUnwritable "data-dir-unwritable" InTheWay,
    NoRoomToMigrate "no-room-to-migrate" InTheWay,
    SyncNotReal "sync-not-real" InTheWay,
    AlreadyUp "already-up" InTheWay,
    ClusterExists "cluster-exists" InTheWay,
    NotEmpty "not-empty" InTheWay,
    ClockBehind "clock-behind" InTheWay,
    CommandSurvives "command-survives" InTheWay,
    LocalBusy "local-busy" InTheWay,
    LocalFiles "local-files" InTheWay,
    DemoFailed "demo-failed" Bug,
    Bug "bug" Bug,
}

impl Code {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }
}

#[cfg(test)]
mod tests {
    //! Tests that the exit codes do not change.
    use super::*;

    #[test]
    fn exit_codes_follow_the_table() {
        let expected = [
            (Code::Absent, 1),
            (Code::Claimed, 1),
            (Code::Usage, 2),
            (Code::BadConfig, 2),
            (Code::Unreachable, 3),
            (Code::NoQuorum, 4),
            (Code::StaleFence, 5),
            (Code::Degraded, 6),
            (Code::OutcomeUnknown, 7),
            (Code::ForeignCluster, 8),
            (Code::PortInUse, 9),
            (Code::DataDirInUse, 9),
            (Code::AlreadyUp, 9),
            (Code::Bug, 70),
        ];
        for (code, number) in expected {
            assert_eq!(code.exit().number(), number, "{}", code.name());
        }
        assert_eq!(Exit::Interrupted.number(), 130);
        assert_eq!(Exit::Terminated.number(), 143);
    }

    #[test]
    fn a_code_is_found_by_its_name_and_names_differ() {
        for code in Code::ALL {
            assert_eq!(Code::from_name(code.name()), Some(*code));
        }
        assert_eq!(Code::from_name("no-such-code"), None);
    }

    /// Every error code of the node must also be a `Code`. The node has no list of its codes, so scan its sources.
    #[test]
    fn every_code_of_the_node_is_ours_too() {
        let node = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/src");
        let mut found = Vec::new();
        let mut paths = vec![node.join("serve"), node.join("store")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = std::fs::read_to_string(path).unwrap();
            for (at, _) in text.match_indices("ServeError::new(") {
                let rest = text[at..].trim_start_matches("ServeError::new(").trim_start();
                found.extend(
                    rest.strip_prefix('"').and_then(|r| r.split('"').next()).map(String::from),
                );
            }
            for (at, _) in text.match_indices("fn code(&self) -> &'static str {") {
                let body = text[at..].split("\n    }").next().unwrap();
                found.extend(body.split('"').skip(1).step_by(2).map(String::from));
            }
        }
        assert!(found.len() > 10, "{found:?}");
        for code in found {
            assert!(Code::from_name(&code).is_some(), "the node prints {code}");
        }
    }
}
