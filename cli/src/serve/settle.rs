//! Combines flags, environment variables and the configuration file into the settings of a node.

use std::env;
use std::path::PathBuf;

use holdfast_node::config::{Config, Start};

use super::args::ServeArgs;
use super::config_file::ConfigFile;
use super::{addresses, cgroup};
use crate::cluster::endpoints;
use crate::files::{dirs, input};
use crate::output::{Code, Failure, Outcome};

/// Merges the node's settings from all sources.
pub(crate) fn settle(args: &ServeArgs, file: ConfigFile) -> Outcome<Config> {
    let data_dir = match args.data_dir.clone().or(file.data_dir.clone()) {
        Some(dir) => dir,
        None => default_data_dir()?,
    };
    let mut config = Config::new(dirs::data_dir(&data_dir)?);
    let set = |to: &mut u64, flag: Option<u64>, file: Option<u64>| {
        *to = flag.or(file).unwrap_or(*to);
    };
    config.peer_source_addr = args.peer_source_addr.or(file.peer_source_addr);
    config.node_id = args.node_id.or(file.node_id);
    let join = endpoints::split(&match args.join.is_empty() {
        true => file.join.clone().unwrap_or_default(),
        false => args.join.clone(),
    });
    if join.iter().any(|endpoint| endpoint.contains("hfj1_")) {
        return Err(Failure::new(Code::Usage, "--join takes endpoints, not a join line")
            .help("run holdfast join hfj1_…"));
    }
    config.start = match (args.form, join.is_empty()) {
        (true, _) => Start::Form,
        (false, false) => Start::Join(join),
        (false, true) => Start::Existing,
    };
    let seed = args.seed.clone().or(file.seed.clone());
    config.seed = seed.map(|path| if input::is_dash(&path) { "/dev/stdin".into() } else { path });
    addresses::settle(&mut config, args, &file);
    config.allow_user = endpoints::split(match args.allow_user.is_empty() {
        true => file.allow_user.as_deref().unwrap_or_default(),
        false => &args.allow_user,
    });
    config.moved = args.moved;
    set(&mut config.heartbeat_ms, args.heartbeat_ms, file.heartbeat_ms);
    set(&mut config.election_min_ms, args.election_min_ms, file.election_min_ms);
    set(&mut config.election_max_ms, args.election_max_ms, file.election_max_ms);
    set(
        &mut config.snapshot_every_entries,
        args.snapshot_every_entries,
        file.snapshot_every_entries,
    );
    set(&mut config.log_keep_entries, args.log_keep_entries, file.log_keep_entries);
    config.memory_limit_bytes = cgroup::limit_bytes();
    config.quota_bytes = config.quota_bytes.min(cgroup::quota_bytes().unwrap_or(u64::MAX));
    match args.quota_bytes.or(file.quota_bytes) {
        Some(chosen) => config.quota_bytes = chosen,
        None => config.rows_memory_bytes = cgroup::rows_memory_bytes(),
    }
    set(&mut config.disk_floor_bytes, args.disk_floor_bytes, file.disk_floor_bytes);
    config.log_format = args.log_format.or(file.log_format).unwrap_or(config.log_format);
    config.log_writes = args.log_writes.or(file.log_writes).unwrap_or(config.log_writes);
    config.unsafe_no_sync = args.unsafe_no_sync;
    config.validate()?;
    addresses::check(&config)?;
    Ok(config)
}

/// Returns the first directory in `$STATE_DIRECTORY` (systemd.exec(5)), or else one in the user's data directory.
fn default_data_dir() -> Outcome<PathBuf> {
    let absolute = |name: &str| {
        let first = env::var(name).ok()?.split(':').next()?.to_owned();
        Some(PathBuf::from(first)).filter(|dir| dir.is_absolute())
    };
    absolute("STATE_DIRECTORY")
        .or_else(|| absolute("XDG_DATA_HOME").map(|dir| dir.join("holdfast/node")))
        .or_else(|| absolute("HOME").map(|dir| dir.join(".local/share/holdfast/node")))
        .ok_or_else(|| {
            Failure::new(Code::BadConfig, "no data directory")
                .cause("none of STATE_DIRECTORY, XDG_DATA_HOME and HOME holds an absolute path")
                .help("name one: --data-dir DIR")
        })
}

#[cfg(test)]
mod tests {
    //! Tests of the precedence of settings, and of settings that are refused.

    use super::*;

    fn args() -> ServeArgs {
        ServeArgs { data_dir: Some("/d".into()), ..ServeArgs::default() }
    }

    #[test]
    fn flags_beat_the_file_and_the_file_beats_the_default() {
        let file = || ConfigFile {
            data_dir: Some("/from-file".into()),
            heartbeat_ms: Some(60),
            election_min_ms: Some(200),
            ..ConfigFile::default()
        };
        let config = settle(&ServeArgs { heartbeat_ms: Some(70), ..args() }, file()).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/d"));
        assert_eq!(config.heartbeat_ms, 70);
        assert_eq!(config.election_min_ms, 200);
        assert_eq!(config.election_max_ms, 300);
        let config = settle(&ServeArgs::default(), file()).unwrap();
        assert_eq!(config.data_dir, PathBuf::from("/from-file"));
        assert_eq!(config.start, Start::Existing);
    }

    #[test]
    fn how_a_node_comes_to_its_cluster() {
        let form = settle(&ServeArgs { form: true, ..args() }, ConfigFile::default()).unwrap();
        assert_eq!(form.start, Start::Form);
        let file = ConfigFile { join: Some(vec!["b:1".into()]), ..ConfigFile::default() };
        assert_eq!(settle(&args(), file).unwrap().start, Start::Join(vec!["b:1".into()]));
        let file = ConfigFile { join: Some(vec!["b:1".into()]), ..ConfigFile::default() };
        let join = ServeArgs { join: vec!["a:1".into()], ..args() };
        assert_eq!(settle(&join, file).unwrap().start, Start::Join(vec!["a:1".into()]));
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        let slow = ServeArgs { heartbeat_ms: Some(200), ..args() };
        assert_eq!(settle(&slow, ConfigFile::default()).unwrap_err().code, Code::BadConfig);
        let open = ServeArgs { client_addr: "0.0.0.0:7480".parse().ok(), ..args() };
        let failure = settle(&open, ConfigFile::default()).unwrap_err();
        assert_eq!(failure.code, Code::BadConfig);
        assert_eq!(failure.help.unwrap(), "give that address: --advertise-client HOST:7480");
        let told = ServeArgs { advertise_client: Some("n1.example:7480".into()), ..open };
        assert!(settle(&told, ConfigFile::default()).is_ok());
    }
}
