//! The `Admin` service.

use meridian_service::Outcome;
use meridian_wire::client::{IntoRequest, Malformed};
use meridian_wire::v1;
use meridian_wire::v1::admin_server::Admin;
use prost::Message;
use tonic::{Request, Response, Status};

use super::Desk;
use super::methods::{failed, serve};
use super::unary::{read_metadata, respond, with_id};

type Answer<A> = Result<Response<A>, Status>;

impl Desk {
    async fn ask<M, A>(&self, request: Request<M>) -> Answer<A>
    where
        M: IntoRequest,
        A: Message + TryFrom<Outcome, Error = Malformed>,
    {
        let asked = read_metadata(&self.front, &request)?;
        let id = asked.context.id;
        let request = request.into_inner().into_request(&self.front.defaults());
        let request = request.map_err(|error| with_id(failed(error), id))?;
        respond(serve(&self.front, asked, request).await, id)
    }
}

#[tonic::async_trait]
impl Admin for Desk {
    async fn accept_loss(
        &self,
        request: Request<v1::AcceptLossRequest>,
    ) -> Answer<v1::AcceptLossResponse> {
        self.ask(request).await
    }

    async fn verify(&self, request: Request<v1::VerifyRequest>) -> Answer<v1::VerifyResponse> {
        self.ask(request).await
    }

    async fn hot(&self, request: Request<v1::HotRequest>) -> Answer<v1::HotResponse> {
        self.ask(request).await
    }

    async fn diagnose(
        &self,
        request: Request<v1::DiagnoseRequest>,
    ) -> Answer<v1::DiagnoseResponse> {
        self.ask(request).await
    }

    async fn change_layout(
        &self,
        request: Request<v1::ChangeLayoutRequest>,
    ) -> Answer<v1::LayoutView> {
        self.ask(request).await
    }

    async fn merge_functions(
        &self,
        request: Request<v1::MergeFunctionsRequest>,
    ) -> Answer<v1::MergeFunctionsResponse> {
        self.ask(request).await
    }

    async fn create_keyspace(
        &self,
        request: Request<v1::CreateKeyspaceRequest>,
    ) -> Answer<v1::CreatedResponse> {
        self.ask(request).await
    }

    async fn create_table(
        &self,
        request: Request<v1::CreateTableRequest>,
    ) -> Answer<v1::CreatedResponse> {
        self.ask(request).await
    }

    async fn change_table(
        &self,
        request: Request<v1::ChangeTableRequest>,
    ) -> Answer<v1::CreatedResponse> {
        self.ask(request).await
    }

    async fn describe_table(
        &self,
        request: Request<v1::DescribeTableRequest>,
    ) -> Answer<v1::TableView> {
        self.ask(request).await
    }

    async fn list_tables(
        &self,
        request: Request<v1::ListTablesRequest>,
    ) -> Answer<v1::ListTablesResponse> {
        self.ask(request).await
    }

    async fn cluster(&self, request: Request<v1::ClusterRequest>) -> Answer<v1::ClusterView> {
        self.ask(request).await
    }
}
