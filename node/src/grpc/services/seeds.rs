//! The service `Seeds` of a running member. `waiting` has that of an empty node.

use holdfast_machine::trust::{self, Command};
use holdfast_proto::v1;
use tonic::{Request, Response, Status};

use crate::grpc::Calls;
use crate::tasks::members::check_endpoint;

#[tonic::async_trait]
impl v1::seeds_server::Seeds for Calls {
    async fn init(
        &self,
        _: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitResponse>, Status> {
        Ok(Response::new(v1::InitResponse {
            header: Some(self.0.header_of(&self.0.applied.state())),
            cluster_id: self.0.peers.own().cluster_id.clone(),
            ..Default::default()
        }))
    }

    async fn get_seed(
        &self,
        request: Request<v1::GetSeedRequest>,
    ) -> Result<Response<v1::GetSeedResponse>, Status> {
        let state = self.read(request.metadata(), None).await?;
        let seed = self.checked(trust::seed(&state))?;
        Ok(Response::new(v1::GetSeedResponse {
            header: Some(self.0.header_of(&state)),
            valid: seed.hash.is_some(),
            names: seed.names.into_iter().collect(),
        }))
    }

    async fn change_seed(
        &self,
        request: Request<v1::ChangeSeedRequest>,
    ) -> Result<Response<v1::ChangeSeedResponse>, Status> {
        let (metadata, v1::ChangeSeedRequest { secret_hash, admit, revoke }) =
            self.of_admin(request)?;
        let hash = (!secret_hash.is_empty()).then(|| self.hash(&secret_hash)).transpose()?;
        let checked = admit.iter().chain(&revoke).try_for_each(|name| check_endpoint(name));
        checked.map_err(|refused| self.0.change_refused(&refused))?;
        let [admit, revoke] = [admit, revoke].map(|names| names.into_iter().collect());
        let header = self.change_trust(&metadata, Command::Seed { hash, admit, revoke }).await?;
        Ok(Response::new(v1::ChangeSeedResponse { header: Some(header) }))
    }
}
