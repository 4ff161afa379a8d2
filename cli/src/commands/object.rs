//! `holdfast object`: stores files as objects, byte for byte.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{Args, Subcommand};
use holdfast_client::persistence::{ClusterStore, Error, Filter, Id, Listed, Object, Store as _};
use serde_json::{Value, json};

use super::fence::FenceArgs;
use crate::cluster::{CallArgs, Connection, ReadArgs};
use crate::files::Input;
use crate::output::long_list::LongList;
use crate::output::{Code, Exit, Failure, Format, Outcome, Output, Progress, bytes_json};

/// Maximum size of a stored object's content, in bytes.
const BODY_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Args)]
pub(crate) struct ObjectArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(subcommand)]
    pub(crate) verb: ObjectVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ObjectVerb {
    /// Save a file as a new stored object and print its id
    #[command(visible_alias = "put")]
    Save {
        /// The file, at most 64 MiB; - reads stdin
        file: PathBuf,
        #[command(flatten)]
        about: AboutArgs,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Write the bytes of a stored object to stdout; exit 1 if it does not exist
    #[command(visible_alias = "get")]
    Load {
        /// Id of the stored object
        id: Id,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Replace a stored object with the contents of a file, even if the object was removed
    Replace {
        /// Id of the stored object
        id: Id,
        /// The file, at most 64 MiB; - reads stdin
        file: PathBuf,
        #[command(flatten)]
        about: AboutArgs,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// Remove stored objects; a missing object is not an error
    #[command(visible_aliases = ["rm", "del", "delete"])]
    Remove {
        /// Ids of the stored objects
        #[arg(required = true, value_name = "ID")]
        ids: Vec<Id>,
        #[command(flatten)]
        fence: FenceArgs,
    },
    /// List the stored objects
    #[command(visible_alias = "ls")]
    List {
        /// Only stored objects of this class
        #[arg(long)]
        class: Option<String>,
        /// Only stored objects with this metadata; repeatable
        #[arg(long = "meta", value_name = "NAME=VALUE")]
        metadata: Vec<MetadataEntry>,
        #[command(flatten)]
        read: ReadArgs,
    },
}

impl ObjectVerb {
    /// Whether `--local` was given.
    pub(crate) fn is_local(&self) -> bool {
        matches!(self, Self::Load { read, .. } | Self::List { read, .. } if read.local)
    }

    fn fence(&self) -> Option<&FenceArgs> {
        match self {
            Self::Save { fence, .. } | Self::Replace { fence, .. } | Self::Remove { fence, .. } => {
                Some(fence)
            }
            Self::Load { .. } | Self::List { .. } => None,
        }
    }
}

/// The class and metadata of an object.
#[derive(Debug, Args)]
pub(crate) struct AboutArgs {
    /// Class of the stored object
    #[arg(long, default_value = "file")]
    pub(crate) class: String,
    /// Metadata that object list can filter by; repeatable
    #[arg(long = "meta", value_name = "NAME=VALUE")]
    pub(crate) metadata: Vec<MetadataEntry>,
}

/// A metadata entry, written `NAME=VALUE`. The name ends at the first `=`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MetadataEntry {
    pub(crate) name: String,
    pub(crate) value: String,
}

impl FromStr for MetadataEntry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(Self { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("write metadata as NAME=VALUE".to_owned()),
        }
    }
}

/// Runs `holdfast object …`.
pub(crate) async fn run(args: &ObjectArgs, output: Output) -> Outcome<Exit> {
    let mut connection = Connection::open(&args.call, output).await?.reading(args.verb.is_local());
    if let Some(fence) = args.verb.fence() {
        connection = fence.apply(&connection).await?;
    }
    let objects =
        Objects { store: ClusterStore::of_client(&connection.client), connection, output };
    let done = objects.carry_out(&args.verb).await;
    objects.connection.close().await;
    done
}

struct Objects {
    store: ClusterStore,
    connection: Connection,
    output: Output,
}

impl Objects {
    async fn carry_out(&self, verb: &ObjectVerb) -> Outcome<Exit> {
        match verb {
            ObjectVerb::Save { file, about, .. } => self.save(file, about).await,
            ObjectVerb::Load { id, .. } => self.load(*id).await,
            ObjectVerb::Replace { id, file, about, .. } => self.replace(*id, file, about).await,
            ObjectVerb::Remove { ids, .. } => self.remove(ids).await,
            ObjectVerb::List { class, metadata, .. } => {
                let filter = Filter { class_name: class.clone(), metadata: entries(metadata) };
                self.list(&filter).await
            }
        }
    }

    async fn save(&self, file: &Path, about: &AboutArgs) -> Outcome<Exit> {
        let object = read_object(file, about)?;
        let id = self.call("saving", self.store.save(&object)).await?;
        self.output.answer(
            &id.to_string(),
            || json!({ "schema": "holdfast.object.save/v1", "id": id.to_string() }),
        );
        Ok(Exit::Done)
    }

    async fn load(&self, id: Id) -> Outcome<Exit> {
        let object = self.call("loading", self.store.load_alone(id)).await?;
        match self.output.format {
            Format::Text => self.output.bytes(&object.body),
            Format::Json | Format::Jsonl => self.output.answer("", || {
                let children: Vec<String> = object.children.iter().map(Id::to_string).collect();
                json!({
                    "schema": "holdfast.object/v1",
                    "id": id.to_string(),
                    "class": object.class_name,
                    "metadata": object.metadata,
                    "children": children,
                    "body": bytes_json(&object.body),
                })
            }),
        }
        Ok(Exit::Done)
    }

    async fn replace(&self, id: Id, file: &Path, about: &AboutArgs) -> Outcome<Exit> {
        let object = read_object(file, about)?;
        self.call("saving", self.store.replace(id, &object)).await?;
        self.output.answer("replaced", || {
            json!({ "schema": "holdfast.object.replace/v1", "id": id.to_string(), "replaced": true })
        });
        Ok(Exit::Done)
    }

    async fn remove(&self, ids: &[Id]) -> Outcome<Exit> {
        for (done, id) in ids.iter().enumerate() {
            self.call("removing", self.store.remove(*id)).await.map_err(|failure| match done {
                0 => failure,
                _ => failure.and_help(format!("the objects named before {id} were removed")),
            })?;
        }
        self.output.answer("removed", || {
            let ids: Vec<String> = ids.iter().map(Id::to_string).collect();
            json!({ "schema": "holdfast.object.remove/v1", "ids": ids })
        });
        Ok(Exit::Done)
    }

    async fn list(&self, filter: &Filter) -> Outcome<Exit> {
        let all = self.call("listing", self.store.list_records(filter)).await?;
        let header = &["ID", "CLASS", "BYTES", "METADATA"];
        let mut list = LongList::new(self.output, ("holdfast.stored/v1", "objects"), header, None);
        for listed in &all {
            let cells = || {
                let metadata =
                    listed.metadata.iter().map(|(name, value)| format!("{name}={value}"));
                let metadata = metadata.collect::<Vec<_>>().join(" ");
                let bytes = listed.body_bytes.to_string();
                [listed.id.to_string(), listed.class_name.clone(), bytes, metadata]
            };
            list.push(cells, || row(listed));
        }
        list.finish();
        Ok(Exit::Done)
    }

    /// Makes a call and shows its progress. Returns the answer or a user-facing error.
    async fn call<T>(
        &self,
        doing: &'static str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Outcome<T> {
        let store = self.store.clone();
        let waiting = Progress::bytes(self.output, doing, move || store.progress().bytes());
        let answer = call.await;
        drop(waiting);
        match answer {
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.explain(error).await),
        }
    }

    async fn explain(&self, error: Error) -> Failure {
        let what = error.to_string();
        match error {
            Error::Unavailable { source: Some(source), .. } | Error::Refused { source, .. } => {
                self.connection.explain(&source).await
            }
            Error::Load { id, .. } => {
                Failure::new(Code::Absent, format!("object {id} does not exist"))
                    .help("list them: holdfast object list")
            }
            Error::UnissuedId { id, .. } => {
                Failure::new(Code::BadRequest, format!("the cluster never issued the id {id}"))
                    .help("save the file as a new object: holdfast object save FILE")
            }
            Error::TooLarge { .. } | Error::Unstorable { .. } => {
                Failure::new(Code::BadRequest, what)
                    .help("nothing was sent; correct that and repeat")
            }
            Error::Damaged { .. } => Failure::new(Code::BadData, what),
            Error::Unavailable { source: None, .. }
            | Error::BrokenOff { .. }
            | Error::NotImplemented { .. }
            | Error::UnknownScheme { .. }
            | Error::BadUri { .. }
            | Error::Cycle { .. }
            | Error::Unsteady { .. }
            | Error::Io { .. } => Failure::bug(what),
        }
    }
}

fn row(listed: &Listed) -> Value {
    json!({
        "id": listed.id.to_string(),
        "class": listed.class_name,
        "bytes": listed.body_bytes,
        "metadata": listed.metadata,
    })
}

fn entries(entries: &[MetadataEntry]) -> BTreeMap<String, String> {
    let pair = |entry: &MetadataEntry| (entry.name.clone(), entry.value.clone());
    entries.iter().map(pair).collect()
}

fn read_object(file: &Path, about: &AboutArgs) -> Outcome<Object> {
    let body = Input::open(file)?.bytes(BODY_BYTES_MAX)?;
    let mut object = Object::new(about.class.as_str(), body);
    object.metadata = entries(&about.metadata);
    Ok(object)
}
