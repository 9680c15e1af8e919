//! Retries and paging of the requests on items and bounded counters.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use meridian_client::{
    Client, Condition, ConsistencyLevel, Effect, ItemWrite, SortKeyRange, Table,
};
use meridian_client_wire::client::status_of;
use meridian_client_wire::v1;
use meridian_client_wire::v1::bounded_counters_server::{BoundedCounters, BoundedCountersServer};
use meridian_client_wire::v1::items_server::{Items, ItemsServer};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::failures::timeout;
use crate::fake::options;

type Reply<T> = Result<Response<T>, Status>;

/// A node on which every write times out, and two pages in three are empty.
#[derive(Clone, Default)]
struct Slow {
    write_ids: Arc<Mutex<Vec<Bytes>>>,
}

impl Slow {
    async fn start() -> (Self, Table) {
        let (node, listener) = (Self::default(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let options = options([&listener.local_addr().unwrap()]);
        let server = tonic::transport::Server::builder()
            .add_service(ItemsServer::new(node.clone()))
            .add_service(BoundedCountersServer::new(node.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        (node, Client::connect(options).await.unwrap().table("app.t").unwrap())
    }

    fn time_out(&self, id: Option<Bytes>) -> Status {
        self.write_ids.lock().unwrap().push(id.unwrap());
        status_of(&timeout(true))
    }

    fn take_attempts(&self) -> usize {
        let ids = std::mem::take(&mut *self.write_ids.lock().unwrap());
        assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
        ids.len()
    }
}

#[tonic::async_trait]
impl Items for Slow {
    async fn read(&self, request: Request<v1::ReadItemsRequest>) -> Reply<v1::ReadItemsResponse> {
        let position = request.into_inner().cursor.map_or(1, |it| it[0] + 1);
        let (mut page, mut item) = (v1::ReadItemsResponse::default(), v1::Item::default());
        item.sort_key = vec![position].into();
        page.next = (position < 9).then(|| item.sort_key.clone());
        page.items.extend(position.is_multiple_of(3).then_some(item));
        Ok(Response::new(page))
    }

    async fn write(
        &self,
        request: Request<v1::WriteItemsRequest>,
    ) -> Reply<v1::WriteItemsResponse> {
        Err(self.time_out(request.into_inner().write_id))
    }
}

#[tonic::async_trait]
impl BoundedCounters for Slow {
    async fn get(&self, _: Request<v1::GetBoundedRequest>) -> Reply<v1::BoundedResponse> {
        Err(Status::unimplemented(""))
    }

    async fn add(&self, request: Request<v1::AddBoundedRequest>) -> Reply<v1::BoundedResponse> {
        Err(self.time_out(request.into_inner().write_id))
    }
}

#[tokio::test]
async fn below_a_quorum_only_harmless_writes_follow_an_unknown_outcome() {
    let (node, table) = Slow::start().await;
    let error = table.bounded("k").take(1).await.unwrap_err();
    assert_eq!((error.effect(), node.take_attempts()), (Effect::Unknown, 3));
    let table = table.at(ConsistencyLevel::One);
    for (write, attempts) in [
        (ItemWrite::delete("b"), 3),
        (ItemWrite::check("b").condition(Condition::Absent), 1),
        (ItemWrite::delete("b").if_version("1"), 1),
        (ItemWrite::touch("b"), 1),
        (ItemWrite::delete_range(SortKeyRange::all()), 1),
    ] {
        let error =
            table.partition("p").write([ItemWrite::put("a", "v"), write]).await.unwrap_err();
        assert_eq!((error.effect(), node.take_attempts()), (Effect::Unknown, attempts));
    }
    let error = table.bounded("k").take(1).await.unwrap_err();
    assert_eq!((error.effect(), node.take_attempts()), (Effect::Unknown, 1));
}

#[tokio::test]
async fn a_query_fills_its_limit_across_empty_pages() {
    let (_node, table) = Slow::start().await;
    let page = table.partition("p").range(SortKeyRange::all()).limit(2).fetch().await.unwrap();
    assert_eq!(Vec::from_iter(page.items.iter().map(|it| it.sort_key[0])), [3, 6]);
    assert_eq!(page.next.unwrap(), vec![6]);
}
