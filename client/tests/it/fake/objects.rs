//! The stored objects and uploads of the fake node.

use std::collections::BTreeMap;

use holdfast_proto::v1;
use holdfast_proto::v1::load_piece::Piece;
use holdfast_proto::v1::upload_request::Staged;
use prost::Message;
use tonic::{Code, Status};

use super::{Seen, status};

const FIRST_ID: u64 = 1_000_000_000_000_000;
/// Maximum number of records or pieces in one listing or load response. Kept small to force many responses.
const PART: usize = 1000;
const PART_BYTES: usize = 256 << 10;

/// A record and its body.
type Stored = (v1::ObjectRecord, Vec<u8>);

#[derive(Default)]
pub(crate) struct Objects {
    /// If true, all objects get a new revision after each load, which simulates constant concurrent writes.
    pub(crate) is_restless: bool,
    /// The open uploads, by id.
    pub(crate) uploads: BTreeMap<u64, Upload>,
    last_upload: u64,
    leased: u64,
    /// The stored objects, by namespace and id.
    stored: BTreeMap<(String, u64), Stored>,
}

#[derive(Default)]
pub(crate) struct Upload {
    chunks: BTreeMap<Vec<u8>, Vec<u8>>,
    staged: BTreeMap<u64, Stored>,
}

impl Objects {
    /// Executes a call and returns its encoded responses. `node` is the response header; a write raises its revision.
    pub(super) fn grant(
        &mut self,
        node: &mut v1::ResponseHeader,
        seen: &Seen,
    ) -> Result<Vec<Vec<u8>>, Status> {
        let unknown = status(node, Code::NotFound, "UNKNOWN_UPLOAD", &[]);
        let header = None;
        let response = match seen.call {
            "lease_ids" => {
                let v1::LeaseIdsRequest { count, .. } = seen.request();
                assert!((1..=65_536).contains(&count), "{count} ids");
                let first_id = FIRST_ID + self.leased;
                self.leased += u64::from(count);
                node.revision += 1;
                v1::LeaseIdsResponse { header, first_id, count }.encode_to_vec()
            }
            "save_objects" => {
                let v1::SaveObjectsRequest { namespace, objects, .. } = seen.request();
                assert!(objects.len() <= 1024, "{} objects", objects.len());
                let objects = objects.into_iter().map(|small| (small.record.unwrap(), small.body));
                self.save(node, &namespace, objects.collect())?;
                Vec::new()
            }
            "open_upload" => {
                self.last_upload += 1;
                self.uploads.insert(self.last_upload, Upload::default());
                v1::OpenUploadResponse { header, upload_id: self.last_upload }.encode_to_vec()
            }
            "upload" => {
                let v1::UploadRequest { upload_id, number, staged, .. } = seen.request();
                self.uploads.get_mut(&upload_id).ok_or(unknown)?.stage(staged.unwrap());
                v1::UploadResponse { header, number }.encode_to_vec()
            }
            "commit_upload" => {
                let v1::CommitUploadRequest { namespace, upload_id, objects, .. } = seen.request();
                let upload = self.uploads.remove(&upload_id).ok_or(unknown)?;
                assert_eq!(upload.staged.len() as u64, objects, "not all are staged");
                self.save(node, &namespace, upload.staged.into_values().collect())?;
                Vec::new()
            }
            "abandon_upload" => {
                let v1::AbandonUploadRequest { upload_id, .. } = seen.request();
                let abandoned = self.uploads.remove(&upload_id).is_some();
                v1::AbandonUploadResponse { header, abandoned }.encode_to_vec()
            }
            "remove_objects" => {
                let v1::RemoveObjectsRequest { namespace, ids, .. } = seen.request();
                let gone =
                    ids.iter().filter_map(|id| self.stored.remove(&(namespace.clone(), *id)));
                let removed = u32::try_from(gone.count()).unwrap();
                v1::RemoveObjectsResponse { header, removed }.encode_to_vec()
            }
            "load_objects" => return Ok(self.load(node, &seen.request())),
            "list_stored_objects" => return Ok(self.list(&seen.request())),
            _ => return Err(Status::internal("the test does not say what to answer")),
        };
        Ok(vec![response])
    }

    fn save(
        &mut self,
        node: &mut v1::ResponseHeader,
        namespace: &str,
        objects: Vec<Stored>,
    ) -> Result<(), Status> {
        if let Some((record, _)) = objects.iter().find(|it| it.0.id >= FIRST_ID + self.leased) {
            let id = record.id.to_string();
            return Err(status(node, Code::InvalidArgument, "UNISSUED_ID", &[("object_id", &id)]));
        }
        node.revision += 1;
        for (mut record, body) in objects {
            (record.mod_revision, record.body_bytes) = (node.revision, body.len() as u64);
            self.stored.insert((namespace.to_owned(), record.id), (record, body));
        }
        Ok(())
    }

    fn load(
        &mut self,
        node: &mut v1::ResponseHeader,
        request: &v1::LoadObjectsRequest,
    ) -> Vec<Vec<u8>> {
        let mut pieces = Vec::new();
        for &id in &request.ids {
            match self.stored.get(&(request.namespace.clone(), id)) {
                None => pieces.push(Piece::MissingId(id)),
                Some((record, body)) => {
                    pieces.push(Piece::Record(record.clone()));
                    pieces.extend(body.chunks(PART_BYTES).map(|bytes| Piece::Body(bytes.to_vec())));
                }
            }
        }
        let empty = v1::LoadObjectsResponse { header: Some(node.clone()), ..Default::default() };
        let (mut parts, mut part, mut bytes) = (Vec::new(), empty.clone(), 0);
        for piece in pieces {
            bytes += if let Piece::Body(body) = &piece { body.len() } else { 0 };
            part.pieces.push(v1::LoadPiece { piece: Some(piece) });
            if bytes >= PART_BYTES || part.pieces.len() == PART {
                parts.push(std::mem::replace(&mut part, empty.clone()));
                bytes = 0;
            }
        }
        parts.push(v1::LoadObjectsResponse { is_last: true, ..part });
        if self.is_restless {
            node.revision += 1;
            self.stored.values_mut().for_each(|(record, _)| record.mod_revision = node.revision);
        }
        parts.iter().map(Message::encode_to_vec).collect()
    }

    fn list(&self, request: &v1::ListStoredObjectsRequest) -> Vec<Vec<u8>> {
        let passes = |record: &&v1::ObjectRecord| {
            record.id > request.after_id
                && (request.class_name.is_empty() || request.class_name == record.class_name)
                && request.metadata.iter().all(|(n, v)| record.metadata.get(n) == Some(v))
        };
        let shown = |record: &v1::ObjectRecord| match request.only_ids {
            true => v1::ObjectRecord { id: record.id, ..Default::default() },
            false => record.clone(),
        };
        let here = self.stored.iter().filter(|((namespace, _), _)| *namespace == request.namespace);
        let found: Vec<_> = here.map(|(_, (record, _))| record).filter(passes).map(shown).collect();
        let part = |objects: &[v1::ObjectRecord]| {
            let (objects, is_last) = (objects.to_vec(), objects.is_empty());
            v1::ListStoredObjectsResponse { header: None, objects, is_last }.encode_to_vec()
        };
        found.chunks(PART).map(part).chain([part(&[])]).collect()
    }
}

impl Upload {
    fn stage(&mut self, staged: Staged) {
        match staged {
            Staged::Chunk(bytes) => {
                assert!(bytes.len() <= 512 << 10, "a chunk has {} bytes", bytes.len());
                self.chunks.insert(blake3::hash(&bytes).as_bytes().to_vec(), bytes);
            }
            Staged::Objects(staged) => {
                assert!(staged.objects.len() <= 1024, "{} objects", staged.objects.len());
                for v1::StagedObject { record, mut body, chunks } in staged.objects {
                    for chunk in chunks {
                        body.extend(self.chunks.get(&chunk).expect("its chunks came before it"));
                    }
                    let record = record.unwrap();
                    self.staged.insert(record.id, (record, body));
                }
            }
        }
    }
}
