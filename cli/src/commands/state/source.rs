//! Where `holdfast state get`, `list` and `export` read: a cluster, or a backup file.

use std::path::Path;
use std::time::Duration;

use holdfast_client::{Export, Object, Page, Reason, Row, StateItem, Value};
use holdfast_node::recovery::Contents;

use crate::cluster::{CallArgs, Connection, credential};
use crate::files::Input;
use crate::files::export_file::{Head, Number, SCHEMA};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{ObjectName, clock_time};

/// How often a read looks a name up again. Each time takes another removal of the object.
const LOOKUPS_MAX: u32 = 3;

/// One namespace that can be read.
pub(super) enum Source {
    Cluster(Box<Connection>),
    Backup(Box<Contents>),
}

/// All rows of a namespace at one revision, in parts. An object comes before its values.
pub(super) enum Rows<'a> {
    Cluster(&'a Connection, Box<Export>),
    /// The masters and change sources that are left, and then the objects.
    Backup(&'a Contents, Vec<Row>, std::vec::IntoIter<Object>),
}

impl Source {
    /// With `local`, one node answers from its own state.
    pub(super) fn cluster(connection: &Connection, local: bool) -> Source {
        Source::Cluster(Box::new(connection.reading(local)))
    }

    /// Reads and checks a backup. The namespace is the one that the same flags select in a cluster.
    pub(super) async fn backup(path: &Path, args: &CallArgs, output: Output) -> Outcome<Source> {
        if args.namespace.is_empty() {
            credential::choose(args.cluster.credential.as_deref())?;
        }
        let namespace = credential::namespace(&args.namespace).to_owned();
        let Input { file, name } = Input::open(path)?;
        let progress = Progress::start(output, "reading the backup");
        let read = move || Contents::read(file, Path::new(&name), namespace);
        let contents = tokio::task::spawn_blocking(read).await??;
        drop(progress);
        let (namespace, taken) = (&contents.namespace, clock_time(contents.head.unix_ms));
        output.note(&format!("namespace {namespace} as of {taken}"));
        if contents.is_being_removed() {
            output.note(&format!("warning: namespace {namespace} was being removed, so this backup has only a part of it; use an older one"));
        }
        Ok(Source::Backup(Box::new(contents)))
    }

    pub(super) fn namespace(&self) -> &str {
        match self {
            Source::Cluster(connection) => connection.client.namespace(),
            Source::Backup(contents) => &contents.namespace,
        }
    }

    /// The id of an object. Fails if the object does not exist.
    pub(super) async fn existing(&self, object: &ObjectName) -> Outcome<i64> {
        let ObjectName { name, class } = object;
        let (id, flag) = match self {
            Source::Cluster(connection) => {
                (connection.call(connection.client.state().find_object_id(name, class)).await?, "")
            }
            Source::Backup(contents) => (contents.object_id(name, class)?, " --from-backup FILE"),
        };
        id.ok_or_else(|| {
            Failure::new(Code::Absent, format!("object {object} does not exist"))
                .help(format!("list them: holdfast state list{flag}"))
        })
    }

    /// Calls `read` with the id of an object. If that was removed meanwhile, the name may have a new one.
    pub(super) async fn by_name<T, F: Future<Output = Outcome<T>>>(
        &self,
        object: &ObjectName,
        read: impl Fn(i64) -> F,
    ) -> Outcome<(i64, T)> {
        let (is_gone, mut lookups) = (("reason", Reason::UnknownObject.to_string()), 0);
        loop {
            let id = self.existing(object).await?;
            match read(id).await {
                Err(failure) if failure.fields.contains(&is_gone) && lookups < LOOKUPS_MAX => {
                    lookups += 1;
                }
                done => return done.map(|found| (id, found)),
            }
        }
    }

    pub(super) async fn value(&self, object: i64, key: &str) -> Outcome<Option<Value>> {
        match self {
            Source::Cluster(connection) => {
                connection.call(connection.client.state().get(object, key)).await
            }
            Source::Backup(contents) => Ok(contents.value(object, key)?.map(|found| Value {
                bytes: found.value.to_vec(),
                mod_revision: found.mod_revision,
                revision: contents.head.revision,
                remaining: found.remaining_ms.map(Duration::from_millis),
            })),
        }
    }

    /// One page of the values with a prefix, after a key. A backup is in memory, and has only one page.
    pub(super) async fn values(
        &self,
        object: i64,
        prefix: &str,
        after: &str,
    ) -> Outcome<Page<StateItem>> {
        match self {
            Source::Cluster(connection) => {
                let state = connection.client.state();
                connection.call(state.list_prefix_page(object, prefix, after, 0)).await
            }
            Source::Backup(contents) => {
                let mut items = values_of(contents, object)?;
                items.retain(|item| item.name.starts_with(prefix));
                Ok(only_page(contents, items))
            }
        }
    }

    /// One page of the objects after an id.
    pub(super) async fn objects(&self, after: i64) -> Outcome<Page<Object>> {
        match self {
            Source::Cluster(connection) => {
                connection.call(connection.client.state().list_objects_page(after, 0)).await
            }
            Source::Backup(contents) => Ok(only_page(contents, objects_of(contents)?)),
        }
    }

    /// Begins to read all rows. Also returns the first line of their export.
    pub(super) async fn rows(&self) -> Outcome<(Head, Rows<'_>)> {
        let head = |cluster_id: &str, namespace: &str, revision| Head {
            schema: SCHEMA.to_owned(),
            cluster_id: cluster_id.to_owned(),
            namespace: namespace.to_owned(),
            revision: Number(revision),
        };
        match self {
            Source::Cluster(connection) => {
                let export = connection.call(connection.client.state().export()).await?;
                let header = export.header();
                let head = head(&header.cluster_id, connection.client.namespace(), header.revision);
                Ok((head, Rows::Cluster(connection, Box::new(export))))
            }
            Source::Backup(contents) => {
                let masters = contents.masters()?.into_iter().map(|it| Row::Master {
                    id: it.id,
                    name: it.name,
                    last_active_ms: it.last_active_ms,
                });
                let sources = contents.change_sources()?.into_iter();
                let sources = sources.map(|it| Row::ChangeSource {
                    id: it.id,
                    name: it.name,
                    group: it.group,
                });
                let (owners, objects) = (masters.chain(sources).collect(), objects_of(contents)?);
                let head =
                    head(&contents.head.cluster_id, &contents.namespace, contents.head.revision);
                Ok((head, Rows::Backup(contents, owners, objects.into_iter())))
            }
        }
    }
}

impl Rows<'_> {
    /// The next rows, or `None` after the last.
    pub(super) async fn next(&mut self) -> Outcome<Option<Vec<Row>>> {
        match self {
            Rows::Cluster(connection, export) => connection.ok(export.next().await).await,
            Rows::Backup(_, owners, _) if !owners.is_empty() => Ok(Some(std::mem::take(owners))),
            Rows::Backup(contents, _, objects) => {
                let Some(Object { id, name, class_name }) = objects.next() else { return Ok(None) };
                let values = values_of(contents, id)?.into_iter();
                let values = values.map(|it| Row::value(id, it.name, it.bytes, it.remaining));
                Ok(Some([Row::Object { id, name, class_name }].into_iter().chain(values).collect()))
            }
        }
    }
}

/// Whether the cluster is removing the connection's namespace.
pub(super) async fn is_being_removed(connection: &Connection) -> Outcome<bool> {
    let (cluster, namespace) = (connection.client.cluster(), connection.client.namespace());
    Ok(connection.call(cluster.namespace(namespace)).await?.is_some_and(|it| it.is_being_removed))
}

fn only_page<T>(contents: &Contents, items: Vec<T>) -> Page<T> {
    Page { items, more: false, revision: contents.head.revision }
}

fn objects_of(contents: &Contents) -> Outcome<Vec<Object>> {
    let objects = contents.objects()?.into_iter();
    Ok(objects.map(|it| Object { id: it.id, name: it.name, class_name: it.class_name }).collect())
}

fn values_of(contents: &Contents, object: i64) -> Outcome<Vec<StateItem>> {
    let values = contents.values(object)?.into_iter();
    let values = values.map(|it| StateItem {
        name: it.name,
        bytes: it.value.to_vec(),
        mod_revision: it.mod_revision,
        remaining: it.remaining_ms.map(Duration::from_millis),
    });
    Ok(values.collect())
}
