//! Backups of the whole cluster.

use holdfast_proto::v1 as proto;

use crate::base::Error;
use crate::engine::{Client, Parts, numbered};

/// The API for backups, which cover all namespaces of the cluster. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Backups {
    client: Client,
}

/// A backup file being streamed from a node. Dropping it cancels the backup.
#[derive(Debug)]
pub struct Backup(Parts<proto::TakeBackupResponse>);

/// The next bytes of a backup file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupPart {
    /// The bytes to append to the file.
    pub data: Vec<u8>,
    /// How many bytes of the cluster's state have arrived so far, counted at their uncompressed size.
    pub done_bytes: u64,
    /// The size of the state, before compression.
    pub total_bytes: u64,
}

impl Client {
    /// Returns the API for backups of the whole cluster.
    #[must_use]
    pub fn backups(&self) -> Backups {
        Backups { client: self.with_unchecked_namespace() }
    }
}

impl Backups {
    /// Begins a backup of the state as of a single revision, without blocking writes. The read is linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn take(&self) -> Result<Backup, Error> {
        let read = self.client.read_options();
        let opened = self.client.read(proto::TakeBackupRequest { read }).await?;
        Ok(Backup(Parts::new("the backup", opened, self.client.pool())))
    }

    /// Tells the cluster that a backup has been stored, so that its status and metrics show this. Safe to repeat.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn note(&self) -> Result<(), Error> {
        self.client.administer(proto::NoteBackupRequest {}).await.map(drop)
    }

    /// Returns when [`Backups::note`] was last called, in milliseconds since 1970; `None` if it was never called.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn last_unix_ms(&self) -> Result<Option<u64>, Error> {
        let read = self.client.read_options();
        let unix_ms = self.client.read(proto::GetLastBackupRequest { read }).await?.unix_ms;
        Ok((unix_ms > 0).then_some(unix_ms))
    }
}

impl Backup {
    /// Returns the next part of the backup file, or `None` when the file is complete.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the stream broke; refused as `SLOW_READER` if the stream was not read for 10 s, or as
    /// `COPY_DAMAGED`. After any of these errors, begin a new backup.
    pub async fn next(&mut self) -> Result<Option<BackupPart>, Error> {
        Ok(self.0.next().await?.map(|part| {
            let proto::TakeBackupResponse { data, done_bytes, total_bytes, .. } = part;
            BackupPart { data, done_bytes, total_bytes }
        }))
    }
}

numbered! {
    TakeBackupRequest {}
    TakeBackupResponse {}
    NoteBackupRequest {}
    NoteBackupResponse {}
    GetLastBackupRequest {}
    GetLastBackupResponse {}
}
