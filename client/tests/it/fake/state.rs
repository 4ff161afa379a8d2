//! What the fake node stores, and how it executes calls that no script handles.

use std::collections::HashMap;

use holdfast_proto::v1;
use prost::Message as _;
use tonic::Status;

use super::objects::Objects;
use super::{CLUSTER, OBJECT, Replies, SESSION, Seen};

#[derive(Default)]
pub(crate) struct State {
    /// The header of every response.
    pub(crate) header: v1::ResponseHeader,
    pub(crate) session_idle_ms: u64,
    pub(crate) objects: Objects,
    /// The client endpoints of the members.
    pub(crate) members: Vec<String>,
    pub(crate) sources: Vec<v1::ChangeSource>,
    pub(crate) next_session: u64,
    /// The bytes and revision of each value, by name.
    values: HashMap<String, (Vec<u8>, u64)>,
    variables: HashMap<Vec<u8>, v1::Variable>,
    /// The outcomes of commits, by session and seq.
    outcomes: HashMap<(u64, u64), v1::CommitResponse>,
}

impl State {
    pub(super) fn new(node_id: u64) -> State {
        let cluster_id = CLUSTER.to_owned();
        let header = v1::ResponseHeader {
            cluster_id,
            node_id,
            leader_id: node_id,
            revision: 1,
            term: 1,
            cluster_level: 8,
            ..Default::default()
        };
        let next_session = SESSION * node_id;
        State { header, session_idle_ms: 600_000, next_session, ..State::default() }
    }

    pub(super) fn replace(&mut self, cluster: &str) {
        self.header.cluster_id = cluster.to_owned();
        (self.values, self.variables, self.outcomes) = Default::default();
    }

    /// Prepends the header to a response. The header is field 1 of every response, and protobuf merges concatenated
    /// messages.
    pub(super) fn headed(&self, response: Vec<u8>) -> Vec<u8> {
        let only_header = v1::CloseSessionResponse { header: Some(self.header.clone()) };
        [only_header.encode_to_vec(), response].concat()
    }

    pub(super) fn grant(&mut self, seen: &Seen) -> Result<Replies, Status> {
        let header = None;
        let response = match seen.call {
            "answer_moves" | "close_session" | "remove_member" | "stop_awaiting" | "watch" => {
                Vec::new()
            }
            "list_members" => {
                let member = |client_endpoint| v1::Member { client_endpoint, ..Default::default() };
                let members = self.members.iter().cloned().map(member).collect();
                v1::ListMembersResponse { header, members }.encode_to_vec()
            }
            "status" => v1::StatusResponse { ready: true, ..Default::default() }.encode_to_vec(),
            "open_session" => {
                let (session_id, idle_ms) = (self.next_session, self.session_idle_ms);
                self.next_session += 1;
                v1::OpenSessionResponse { header, session_id, idle_ms }.encode_to_vec()
            }
            "get_object_id" => {
                v1::GetObjectIdResponse { header, object_id: OBJECT }.encode_to_vec()
            }
            "get_state" => {
                let (value, mod_revision) = self.value(&seen.request::<v1::GetStateRequest>().name);
                let found = mod_revision != 0;
                v1::GetStateResponse {
                    header,
                    found,
                    value,
                    mod_revision,
                    is_object_gone: false,
                    ..Default::default()
                }
                .encode_to_vec()
            }
            "set_state" => self.set(seen.request()).encode_to_vec(),
            "get_variables" => {
                let v1::GetVariablesRequest { keys, .. } = seen.request();
                let variables = keys.iter().map(|key| self.variable(key)).collect();
                v1::GetVariablesResponse { header, variables }.encode_to_vec()
            }
            "commit" => self.commit_once(seen).encode_to_vec(),
            _ => return self.grant_to_lease(seen),
        };
        Ok(vec![Ok(self.headed(response))])
    }

    fn grant_to_lease(&mut self, seen: &Seen) -> Result<Replies, Status> {
        let header = None;
        let response = match seen.call {
            "open_lock_lease" => v1::OpenLockLeaseResponse { header, lease_id: 5 }.encode_to_vec(),
            "open_lease" => {
                let v1::OpenLeaseRequest { ttl_ms, .. } = seen.request();
                let lease = v1::Lease { lease_id: 5, master_id: 1, ttl_ms };
                let outcome = Some(v1::open_lease_response::Outcome::Lease(lease));
                v1::OpenLeaseResponse { header, outcome }.encode_to_vec()
            }
            "keep_alive" => v1::KeepAliveResponse {
                header,
                ttl_ms: 3_600_000,
                renewal: 1,
                fence_released: false,
            }
            .encode_to_vec(),
            "close_lease" => {
                v1::CloseLeaseResponse { header, freed: 2, fence_released: false }.encode_to_vec()
            }
            "claim" => {
                let outcome = Some(v1::claim_response::Outcome::Token(9));
                v1::ClaimResponse { header, outcome }.encode_to_vec()
            }
            "await_claim" => {
                let outcome = Some(v1::await_claim_response::Outcome::Waiting(Default::default()));
                v1::AwaitClaimResponse { header, outcome }.encode_to_vec()
            }
            "acquire" => {
                let outcome = Some(v1::acquire_response::Outcome::Waiting(Default::default()));
                v1::AcquireResponse { outcome, ..Default::default() }.encode_to_vec()
            }
            "release" => v1::ReleaseResponse { header, released: true }.encode_to_vec(),
            "get_change_source" => {
                let id = seen.request::<v1::GetChangeSourceRequest>().changesource_id;
                let changesource = self.sources.iter().find(|it| it.changesource_id == id).cloned();
                v1::GetChangeSourceResponse { header, changesource, line: None }.encode_to_vec()
            }
            "list_change_sources" => {
                let changesources = self.sources.clone();
                v1::ListChangeSourcesResponse { header, changesources }.encode_to_vec()
            }
            _ => {
                let parts = self.objects.grant(&mut self.header, seen)?;
                return Ok(parts.into_iter().map(|part| Ok(self.headed(part))).collect());
            }
        };
        Ok(vec![Ok(self.headed(response))])
    }

    pub(super) fn report(&mut self, events: Vec<v1::watch_event::Event>) -> Replies {
        let opened = self.headed(Vec::new());
        self.header.revision += 1;
        let event = |event| v1::WatchEvent { revision: self.header.revision, event: Some(event) };
        let events = events.into_iter().map(event).collect();
        vec![
            Ok(opened),
            Ok(self.headed(v1::WatchResponse { header: None, events }.encode_to_vec())),
        ]
    }

    fn value(&self, name: &str) -> (Vec<u8>, u64) {
        self.values.get(name).cloned().unwrap_or_default()
    }

    fn set(&mut self, request: v1::SetStateRequest) -> v1::SetStateResponse {
        let (value, mod_revision) = self.value(&request.name);
        if request.if_revision.is_some_and(|wanted| wanted != mod_revision) {
            let found = mod_revision != 0;
            return v1::SetStateResponse { value, mod_revision, found, ..Default::default() };
        }
        self.header.revision += 1;
        let mod_revision = self.header.revision;
        self.values.insert(request.name, (request.value, mod_revision));
        v1::SetStateResponse { written: true, mod_revision, found: true, ..Default::default() }
    }

    fn variable(&self, key: &[u8]) -> v1::Variable {
        let absent = v1::Variable { key: key.to_vec(), ..Default::default() };
        self.variables.get(key).cloned().unwrap_or(absent)
    }

    fn commit_once(&mut self, seen: &Seen) -> &v1::CommitResponse {
        if !self.outcomes.contains_key(&seen.number()) {
            let outcome = self.commit(seen.request());
            self.outcomes.insert(seen.number(), outcome);
        }
        &self.outcomes[&seen.number()]
    }

    fn commit(&mut self, request: v1::CommitRequest) -> v1::CommitResponse {
        let mut conflicts = Vec::new();
        for wanted in &request.comparisons {
            let found = self.variable(&wanted.key);
            let is_same = wanted.mod_revision.is_none_or(|revision| revision == found.mod_revision);
            if wanted.version != found.version || !is_same {
                conflicts.push(v1::ConflictingVariable { variable: Some(found), has_value: true });
            }
        }
        let committed = conflicts.is_empty();
        if committed {
            self.header.revision += 1;
            for v1::VariableWrite { key, delete, codec, value } in request.writes {
                assert!(!delete, "no test of the fake deletes");
                let (version, mod_revision) =
                    (self.variable(&key).version + 1, self.header.revision);
                let variable = v1::Variable { key, version, mod_revision, codec, value };
                self.variables.insert(variable.key.clone(), variable);
            }
        }
        let conflicts_total = u32::try_from(conflicts.len()).unwrap();
        let header = Some(self.header.clone());
        v1::CommitResponse { header, committed, conflicts, conflicts_total }
    }
}
