//! The methods, each the same way: message, request, outcome, message.

use meridian_service::{
    ListOutcome, MergeFailure, Outcome, Request as ServiceRequest, RequestError,
};
use meridian_types::RequestId;
use meridian_wire::client::{IntoRequest, Malformed, REQUEST_ID, SESSION, status_of};
use meridian_wire::client::{MERGE_FAULT, encode_merge_failure};
use meridian_wire::v1;
use meridian_wire::v1::admin_server::Admin;
use meridian_wire::v1::conditional_server::Conditional;
use meridian_wire::v1::kv_server::Kv;
use meridian_wire::v1::lists_server::Lists;
use tonic::metadata::BinaryMetadataValue;
use tonic::{Request, Response, Status};

use super::{Desk, caller, idempotency_key, request_id, session, timeout};
use crate::codes;
use crate::front::{apart, in_session};
use crate::idempotency::IdempotencyKey;

impl Desk {
    async fn serve<M, A>(
        &self,
        request: Request<M>,
        understand: impl FnOnce(M) -> Result<ServiceRequest, RequestError>,
    ) -> Result<Response<A>, Status>
    where
        A: TryFrom<Outcome, Error = Malformed>,
    {
        let (id, timeout) = (request_id(request.metadata())?, timeout(request.metadata())?);
        let session = session(request.metadata())?;
        let context = self.front.context(id, timeout);
        self.front.continue_trace(&context, |name| Some(request.metadata().get(name)?.as_bytes()));
        let caller = caller(&self.front, &request)?;
        let key = idempotency_key(request.metadata());
        let understood = understand(request.into_inner());
        let (result, report) = match understood {
            Ok(mut request) => {
                if let Some(key) = key {
                    key.apply(&mut request);
                }
                self.front.call_reporting(caller, context, in_session(session, request)).await
            }
            Err(refused) => (Err(refused), None),
        };
        Ok(with_merge_fault(respond(result, context.id)?, report))
    }

    async fn ask<M, A>(&self, request: Request<M>) -> Result<Response<A>, Status>
    where
        M: IntoRequest,
        A: TryFrom<Outcome, Error = Malformed>,
    {
        let defaults = self.defaults();
        self.serve(request, |message| message.into_request(&defaults)).await
    }
}

fn respond<A>(result: Result<Outcome, RequestError>, id: RequestId) -> Answer<A>
where
    A: TryFrom<Outcome, Error = Malformed>,
{
    let outcome = result.map_err(|error| with_id(status_of(&error), id))?;
    let (outcome, token) = apart(outcome);
    let answer = A::try_from(outcome).map_err(|why| {
        let text = format!("{} unknown: {why}", codes::BUG.id);
        with_id(Status::internal(text), id)
    })?;
    Ok(with_metadata(answer, id, token))
}

pub(super) fn with_metadata<A>(
    answer: A,
    id: RequestId,
    token: Option<bytes::Bytes>,
) -> Response<A> {
    let mut response = Response::new(answer);
    if let Ok(value) = id.to_string().parse() {
        response.metadata_mut().insert(REQUEST_ID, value);
    }
    if let Some(token) = token {
        let token = BinaryMetadataValue::from_bytes(&token);
        response.metadata_mut().insert_bin(SESSION, token);
    }
    response
}

pub(super) fn with_merge_fault<A>(
    mut response: Response<A>,
    report: Option<MergeFailure>,
) -> Response<A> {
    if let Some(value) = report.and_then(|it| encode_merge_failure(&it).parse().ok()) {
        response.metadata_mut().insert(MERGE_FAULT, value);
    }
    response
}

pub(super) fn with_id(mut status: Status, id: RequestId) -> Status {
    if let Ok(value) = id.to_string().parse() {
        status.metadata_mut().insert(REQUEST_ID, value);
    }
    status
}

type Answer<A> = Result<Response<A>, Status>;

#[tonic::async_trait]
impl Kv for Desk {
    async fn get(&self, request: Request<v1::GetRequest>) -> Answer<v1::GetResponse> {
        self.ask(request).await
    }

    async fn put(&self, request: Request<v1::PutRequest>) -> Answer<v1::WriteResponse> {
        self.ask(request).await
    }

    async fn delete(&self, request: Request<v1::DeleteRequest>) -> Answer<v1::WriteResponse> {
        self.ask(request).await
    }

    async fn touch(&self, request: Request<v1::TouchRequest>) -> Answer<v1::TouchResponse> {
        self.ask(request).await
    }

    async fn multi_get(
        &self,
        request: Request<v1::MultiGetRequest>,
    ) -> Answer<v1::MultiGetResponse> {
        self.ask(request).await
    }

    async fn batch(&self, request: Request<v1::BatchRequest>) -> Answer<v1::BatchResponse> {
        self.ask(request).await
    }

    async fn atomic_batch(
        &self,
        request: Request<v1::AtomicBatchRequest>,
    ) -> Answer<v1::BatchResponse> {
        self.ask(request).await
    }

    async fn change(&self, request: Request<v1::ChangeRequest>) -> Answer<v1::ChangeResponse> {
        self.ask(request).await
    }

    async fn read_key(&self, request: Request<v1::ReadKeyRequest>) -> Answer<v1::ReadKeyResponse> {
        self.ask(request).await
    }

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Answer<v1::ScanResponse> {
        self.ask(request).await
    }

    async fn replicas(&self, request: Request<v1::GetRequest>) -> Answer<v1::ReplicasResponse> {
        let defaults = self.defaults();
        self.serve(request, |message| message.into_replicas_request(&defaults)).await
    }
}

#[tonic::async_trait]
impl Conditional for Desk {
    async fn get_versions(&self, request: Request<v1::GetRequest>) -> Answer<v1::VersionsResponse> {
        self.ask(request).await
    }

    async fn put_if(&self, request: Request<v1::PutIfRequest>) -> Answer<v1::WriteResponse> {
        let (id, timeout) = (request_id(request.metadata())?, timeout(request.metadata())?);
        let (context, session) = (self.front.context(id, timeout), session(request.metadata())?);
        self.front.continue_trace(&context, |name| Some(request.metadata().get(name)?.as_bytes()));
        let caller = caller(&self.front, &request)?;
        let key = idempotency_key(request.metadata());
        let parts = request.into_inner().into_parts(&self.defaults());
        let result = match parts {
            Ok((mut put, precondition)) => {
                put.item.write_id = put.item.write_id.or(key.map(IdempotencyKey::write_id));
                self.front.put_if(caller, context, session, put, precondition).await
            }
            Err(refused) => Err(refused),
        };
        respond(result, context.id)
    }
}

#[tonic::async_trait]
impl Lists for Desk {
    async fn run(&self, request: Request<v1::ListRequest>) -> Answer<v1::ListResponse> {
        let (id, timeout) = (request_id(request.metadata())?, timeout(request.metadata())?);
        let (context, session) = (self.front.context(id, timeout), session(request.metadata())?);
        self.front.continue_trace(&context, |name| Some(request.metadata().get(name)?.as_bytes()));
        let caller = caller(&self.front, &request)?;
        let failed = |error: RequestError| with_id(status_of(&error), context.id);
        let key = idempotency_key(request.metadata());
        let mut list = request.into_inner().into_transaction(&self.defaults()).map_err(failed)?;
        list.session = session;
        if let Some(key) = key {
            list.write_id.get_or_insert(key.write_id());
        }
        let done = self.front.transact_to_the_end(caller, context, list).await;
        let mut done = done.map_err(failed)?;
        let token = done.session.take();
        let outcome = ListOutcome::try_from(done).map_err(failed)?;
        Ok(with_metadata(outcome.into(), context.id, token))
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
