//! The service `Backups`.

use std::io;
use std::sync::Arc;

use holdfast_machine::{Command, Hash, State, backups};
use holdfast_proto::v1;
use tokio::sync::{Semaphore, mpsc};
use tonic::{Request, Response, Status};

use super::feed::{self, Ended, Feed, Responses};
use crate::grpc::Calls;
use crate::grpc::peer::mend;
use crate::request::node::Node;
use crate::request::read::ReadFailed;
use crate::runtime;
use crate::store::backup::{self, Head};

/// Each backup keeps a thread busy, and an old state in memory.
static AT_ONCE: Semaphore = Semaphore::const_new(2);

#[tonic::async_trait]
impl v1::backups_server::Backups for Calls {
    type TakeBackupStream = Responses<v1::TakeBackupResponse>;

    async fn take_backup(
        &self,
        request: Request<v1::TakeBackupRequest>,
    ) -> Result<Response<Self::TakeBackupStream>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.read(&metadata, request.read).await?;
        let turn = AT_ONCE.try_acquire().map_err(|_| self.0.read_failed(ReadFailed::Overloaded))?;
        // At least as new as the state that was just confirmed.
        let (state, pin) = self.0.applied.pinned();
        let node = Arc::clone(&self.0);
        Ok(Response::new(feed::stream(&self.0, "backup", |feed| async move {
            let _held = (turn, pin);
            send(&node, state, &feed).await
        })))
    }

    async fn note_backup(
        &self,
        request: Request<v1::NoteBackupRequest>,
    ) -> Result<Response<v1::NoteBackupResponse>, Status> {
        let note = holdfast_machine::Request {
            origin: None,
            command: Command::Backups(backups::Command::Note),
        };
        let header = Some(self.carry_out(request.metadata(), note).await?.header);
        Ok(Response::new(v1::NoteBackupResponse { header }))
    }

    async fn get_last_backup(
        &self,
        request: Request<v1::GetLastBackupRequest>,
    ) -> Result<Response<v1::GetLastBackupResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let state = self.read(&metadata, request.read).await?;
        let unix_ms = self.checked(backups::last_wall_ms(&state))?;
        Ok(Response::new(v1::GetLastBackupResponse {
            header: Some(self.0.header_of(&state)),
            unix_ms,
        }))
    }
}

/// Returns only when the writing thread has ended, so that the caller's pin outlives it.
async fn send(
    node: &Arc<Node>,
    state: State,
    feed: &Feed<v1::TakeBackupResponse>,
) -> Result<(), Ended> {
    let head = Head::of(&node.peers.own().cluster_id, &state, runtime::wall_ms());
    let (header, total_bytes) = (feed.header_of(&state), head.state_bytes);
    let part = &|data, done_bytes: u64, is_last| v1::TakeBackupResponse {
        header: Some(header.clone()),
        data,
        done_bytes: done_bytes.min(total_bytes),
        total_bytes,
        is_last,
    };
    let (written, mut unsent) = mpsc::channel(1);
    let reader = Arc::clone(node);
    let writing = runtime::blocking(move || {
        let mut emit = |data, done| written.blocking_send((data, done)).map_err(io::Error::other);
        backup::write(&head, &state, |hash| mend::body(&reader, Hash(*hash)), &mut emit)
    });
    let sending = async move {
        while let Some((data, done)) = unsent.recv().await {
            feed.send(part(data, done, false)).await?;
        }
        Ok(())
    };
    let (written, sent) = futures::join!(writing, sending);
    sent?;
    match written {
        Ok(()) => feed.send(part(Vec::new(), total_bytes, true)).await,
        Err(error) => Err(feed.fail(node.backup_failed(&error)).await),
    }
}
