//! `holdfast local failover`: kills the local master that owns a change source, and reports who took over.
//!
//! Without local masters, `scene.rs` shows the same with temporary ones.
//!
//! Invariant: nothing is killed unless the owner is a master of this local cluster, and another master waits.

mod result;
pub(crate) mod scene;

use std::time::{Duration, Instant};

use clap::Args;
use holdfast_client::{Claimant, Fence};

use super::control::Process;
use super::masters::{self, SOURCE, TTL, work};
use super::patience::{PATIENCE, patiently};
use super::spawn::log_end;
use crate::cluster::Connection;
use crate::cluster::local::{LocalMaster, Places, ProcessState};
use crate::output::{Code, Failure, Outcome, Output, Progress, shell};
use crate::words::{human, parse_duration};
use result::{Failover, check_refused};

const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long a running master may take to stand by again, after a pause, a move or an outage.
const REJOIN_WITHIN: Duration = Duration::from_secs(10);
/// The default of `--ttl`.
const SCENE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    /// The change source [default: that of the local masters, or git-main if they have several]
    source: Option<String>,
    /// Without local masters: the lease of the temporary master that is killed [default: 1s]
    #[arg(long, value_parser = parse_duration, conflicts_with = "source")]
    ttl: Option<Duration>,
}

/// A change source, and the local masters that may compete for it.
struct Contest<'a> {
    places: &'a Places,
    connection: &'a Connection,
    masters: &'a [LocalMaster],
    source: &'a str,
}

pub(super) async fn run(places: &Places, args: &FailoverArgs, output: Output) -> Outcome<()> {
    let masters = LocalMaster::load_all(places)?;
    let source = match (&args.source, &masters[..]) {
        (Some(source), _) => source,
        (None, []) => return scene::run(places, args.ttl.unwrap_or(SCENE_TTL), output).await,
        (None, [first, rest @ ..])
            if rest.iter().all(|it| it.changesource == first.changesource) =>
        {
            &first.changesource
        }
        (None, _) => SOURCE,
    };
    if args.ttl.is_some() {
        let what = format!("--ttl does not apply to local masters, whose lease is {}", human(TTL));
        return Err(Failure::new(Code::Usage, what).help("leave out --ttl"));
    }
    let connection = masters::connect(places)?;
    let failover = Contest { places, connection: &connection, masters: &masters, source }
        .fail_over(output)
        .await;
    connection.close().await;
    let failover = failover?;
    output.answer(&failover.sentence(), || failover.json());
    output.note(&bring_back(places, &failover.from));
    Ok(())
}

impl Contest<'_> {
    async fn fail_over(&self, output: Output) -> Outcome<Failover> {
        let looking = Progress::start(output, "looking for the owner and a standby");
        let (id, old, victim, standbys) = self.victim().await?;
        drop(looking);
        let killed = Instant::now();
        Process::from(victim).kill().await?;
        output.note(&format!("killed {}, the owner of {}", victim.name, self.source));
        let _waiting = Progress::start(output, "waiting for its lease to run out");
        let taken_over = async {
            let new =
                patiently(async || self.next_owner(id, &old, &standbys, killed).await).await?;
            let (took, stale) = (killed.elapsed(), Fence { change_source: id, token: old.token });
            patiently(async || check_refused(self.connection, work::OBJECT, stale).await).await?;
            if let Some(heir) = self.masters.iter().find(|it| it.name == new.master_name) {
                masters::watch_command(self.places, heir).await?;
                self.require_alive(heir)?;
            }
            Outcome::Ok((new, took))
        };
        let (new, took) =
            taken_over.await.map_err(|it| it.and_help(bring_back(self.places, &victim.name)))?;
        Ok(Failover {
            source: self.source.to_owned(),
            from: old.master_name,
            to: new.master_name,
            old_fence: old.token,
            new_fence: new.token,
            ttl: TTL,
            took,
            is_demonstration: false,
        })
    }

    /// Returns the id of the change source, its claim, the master to kill, and the names of the standbys.
    async fn victim(&self) -> Outcome<(i64, Claimant, &LocalMaster, Vec<String>)> {
        let look = async || {
            let (id, owner) = self.owner().await?;
            let victim = self.local(&owner)?;
            let standbys = self.standbys(id, &owner).await?;
            Outcome::Ok((id, owner, victim, standbys))
        };
        let competes =
            |it: &&LocalMaster| it.changesource == self.source && self.can_work(&it.name);
        let began = Instant::now();
        loop {
            match look().await {
                Err(failure)
                    if [Code::Absent, Code::NotWaiting].contains(&failure.code)
                        && self.masters.iter().filter(competes).count() > 1
                        && began.elapsed() < REJOIN_WITHIN => {}
                found => return found,
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the id of the change source, and its owner.
    async fn owner(&self) -> Outcome<(i64, Claimant)> {
        let sources = self.connection.client.change_sources();
        let listed = self.connection.call(sources.list(None, None)).await?;
        let found = listed.into_iter().find(|it| it.name == self.source);
        found.and_then(|it| Some((it.id, it.claimant?))).ok_or_else(|| {
            let help = match self.masters.iter().any(|it| it.changesource == self.source) {
                true => self.add_master(),
                false => format!(
                    "name the change source of a local master; holdfast ps{} lists them",
                    self.places.name_flag()
                ),
            };
            Failure::new(Code::Absent, format!("no master owns {}", self.source)).help(help)
        })
    }

    /// Returns the local master that holds this claim.
    fn local(&self, owner: &Claimant) -> Outcome<&LocalMaster> {
        let (source, name, flag) = (self.source, &owner.master_name, self.places.name_flag());
        let found = self.masters.iter().find(|it| it.name == *name && it.pid().is_some());
        found.filter(|_| owner.lease.is_some()).ok_or_else(|| {
            let help = match owner.lease {
                Some(_) if !self.can_work(name) => {
                    "it has ended already; wait for its lease to run out".to_owned()
                }
                Some(_) => {
                    "nothing was killed; stop that program yourself, or wait for its lease to end"
                        .to_owned()
                }
                None => format!(
                    "a claim without a lease does not fail over; release it: {}",
                    shell::command(&format!("changesource release{flag}"), &[source], &[])
                ),
            };
            let what = format!(
                "{source} is owned by {name}, which is not a running master of this local cluster"
            );
            Failure::new(Code::Claimed, what).help(help)
        })
    }

    /// Names the masters that can take over. Fails if there are none.
    async fn standbys(&self, id: i64, owner: &Claimant) -> Outcome<Vec<String>> {
        let client = &self.connection.client;
        let queue =
            self.connection.call(client.change_sources().waiting(id)).await?.unwrap_or_default();
        let listed = self.connection.call(client.masters().list()).await?;
        let waiting =
            listed.into_iter().filter(|it| it.lease.is_some_and(|it| queue.contains(&it)));
        let names: Vec<_> = waiting.map(|it| it.name).filter(|it| self.can_work(it)).collect();
        if !names.is_empty() {
            return Ok(names);
        }
        let what = format!(
            "{} stays with {}: no other master waits for it",
            self.source, owner.master_name
        );
        Err(Failure::new(Code::NotWaiting, what)
            .help(format!("nothing was killed; {}", self.add_master())))
    }

    async fn next_owner(
        &self,
        id: i64,
        old: &Claimant,
        standbys: &[String],
        killed: Instant,
    ) -> Outcome<Claimant> {
        let sources = self.connection.client.change_sources();
        while killed.elapsed() < PATIENCE {
            let owner = self.connection.call(sources.get(id)).await?.and_then(|it| it.claimant);
            // A standby can take over and end between two looks.
            for standby in self.masters.iter().filter(|it| standbys.contains(&it.name)) {
                self.require_alive(standby)?;
            }
            if let Some(new) =
                owner.filter(|it| it.token != old.token && self.can_work(&it.master_name))
            {
                return Ok(new);
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let what = format!("no master took over {} within {}", self.source, human(PATIENCE));
        Err(Failure::new(Code::NotWaiting, what).cause("the waiting masters have ended or stalled"))
    }

    fn require_alive(&self, standby: &LocalMaster) -> Outcome<()> {
        if standby.pid().is_some() {
            return Ok(());
        }
        let name = &standby.name;
        Err(Failure::new(
            Code::CommandFailed,
            format!("{name} ended during the failover of {}", self.source),
        )
        .cause(log_end(&self.places.master_log(name)))
        .help(format!("read its log: holdfast logs {name}{}", self.places.name_flag())))
    }

    /// False for a local master that is killed or paused. It keeps its place in the queue until its lease ends.
    fn can_work(&self, name: &str) -> bool {
        self.masters.iter().all(|it| it.name != name || it.state() == ProcessState::Running)
    }

    /// Says how to get one more running master for the change source.
    fn add_master(&self) -> String {
        let idle = self
            .masters
            .iter()
            .find(|it| it.changesource == self.source && !self.can_work(&it.name));
        let verb = match idle {
            Some(master) if master.pid().is_some() => format!("resume {}", master.name),
            Some(master) => format!("start {}", master.name),
            None => format!("master add NAME {}", shell::option("--source", self.source)),
        };
        format!("first run: holdfast local {verb}{}", self.places.name_flag())
    }
}

fn bring_back(places: &Places, master: &str) -> String {
    format!("to bring {master} back: holdfast local start {master}{}", places.name_flag())
}
