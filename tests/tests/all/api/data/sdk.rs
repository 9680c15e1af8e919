//! The Rust SDK and generated gRPC clients.

use meridian_client::{
    BoundedRefusal, Client, DataType, Effect, ItemWrite, Side, SortKey, SortKeyRange,
};
use meridian_tests::Node;
use meridian_wire::v1;
use meridian_wire::v1::items_client::ItemsClient;
use meridian_wire::v1::key_types_client::KeyTypesClient;
use tonic::Code;
use tonic::transport::Channel;

pub(super) async fn check(client: &Client, node: &Node) {
    items(client).await;

    let zip = client.table("list.users").unwrap().index("zip");
    let first = zip.clone().limit(2).fetch().await.unwrap();
    assert_eq!(Vec::from_iter(first.items.iter().map(|it| &it.key)), ["bob", "ann"]);
    for query in [zip.clone().after(first.next.unwrap()), zip.clone().eq("a\"\\\n")] {
        let found = query.fetch().await.unwrap();
        assert_eq!(Vec::from_iter(found.items.into_iter().map(|it| it.key)), ["eve"]);
    }
    assert!(zip.eq(f64::NAN).fetch().await.is_err());

    let typed = client.table("app.typed").unwrap();
    let seats = typed.bounded("seats").with_bound(1);
    assert_eq!(seats.get().await.unwrap(), None);
    assert_eq!(seats.add(5).await.unwrap().value, 6);
    assert_eq!(seats.take(4).await.unwrap().unwrap().available, 1);
    assert_eq!(seats.take(2).await.unwrap(), Err(BoundedRefusal::SoldOut));
    assert_eq!(seats.take(u64::MAX).await.unwrap_err().effect(), Effect::NotApplied);
    assert_eq!(seats.get().await.unwrap().unwrap().value, 2);

    typed.list("jobs").push(Side::Right, ["a"]).await.unwrap();
    let endpoint = Channel::from_shared(format!("http://{}", node.grpc)).unwrap();
    let channel = endpoint.connect().await.unwrap();
    for (key, expected) in [
        ("jobs", Some((DataType::List, "list"))),
        ("seats", Some((DataType::Bounded, "bounded"))),
        ("missing", None),
    ] {
        let mut request = v1::GetKeyTypeRequest::default();
        (request.table, request.key) = ("app.typed".into(), key.into());
        let name =
            KeyTypesClient::new(channel.clone()).get(request).await.unwrap().into_inner().name;
        assert_eq!((typed.key(key).data_type().await.unwrap(), name.as_deref()), expected.unzip());
    }

    key_kinds(node, &channel).await;

    let (mut grpc, mut read) = (ItemsClient::new(channel), v1::ReadItemsRequest::default());
    (read.table, read.partition) = ("app.items".into(), "many".into());
    assert_eq!(grpc.read(read.clone()).await.unwrap().into_inner().items.len(), 100);
    read.consistency = 99;
    assert_eq!(grpc.read(read).await.unwrap_err().code(), Code::InvalidArgument);
}

/// `Kv.ReadKey` reports the same kind whichever part of a key it reads.
async fn key_kinds(node: &Node, channel: &Channel) {
    use v1::KeyKind::{BoundedCounter, List, MvRegister, Stream, Unspecified};
    use v1::read_key_request::{ElementPage, Part};

    let mut redis = meridian_tests::sockets::Resp::connect(&node.resp).unwrap();
    for id in ["1-1", "2-1"] {
        assert_eq!(redis.tell(&["XADD", "log", id, "f", "v"]).unwrap(), id);
    }
    assert_eq!(redis.tell(&["RPUSH", "queue", "a", "b"]).unwrap(), ":2");
    let mut kv = v1::kv_client::KvClient::new(channel.clone());
    let operation =
        Some(v1::Operation { operation: Some(v1::operation::Operation::Assign("v".into())) });
    let steps = vec![v1::Step { operation, ..Default::default() }];
    let (table, key) = ("app.typed".into(), "register".into());
    kv.change(v1::ChangeRequest { table, key, steps, ..Default::default() }).await.unwrap();

    let page = |after| Some(Part::Page(ElementPage { after, limit: 1 }));
    for (table, key, kind) in [
        ("app.typed", "register", MvRegister),
        ("app.typed", "seats", BoundedCounter),
        ("app.typed", "missing", Unspecified),
        ("redis.db0", "queue", List),
        ("redis.db0", "log", Stream),
    ] {
        let mut parts = vec![None, Some(Part::Count(true)), page(None)];
        while let Some(part) = parts.pop() {
            let (table, key) = (table.into(), key.into());
            let read = v1::ReadKeyRequest { table, key, part, ..Default::default() };
            let found = kv.read_key(read.clone()).await.unwrap().into_inner();
            assert_eq!(found.kind(), kind, "{read:?}");
            parts.extend(found.next.map(|next| page(Some(next))));
        }
    }
}

async fn items(client: &Client) {
    let session = client.session();
    let many = session.table("app.items").unwrap().partition("many");
    for start in [-600, 0] {
        let puts = (start..start + 600).map(|n: i32| ItemWrite::put(SortKey::of(n), n.to_string()));
        assert!(many.write(puts).await.unwrap().applied);
    }
    assert_eq!(session.tokens().len(), 1);
    // This limit takes two requests.
    let query = many.range(SortKeyRange::all()).reverse().limit(1_100);
    let first = query.fetch().await.unwrap();
    let rest = query.after(first.next.unwrap()).fetch().await.unwrap();
    assert_eq!((first.items.len(), rest.next), (1_100, None));
    let values = first.items.iter().chain(&rest.items).map(|it| it.values[0].value.clone());
    assert!(values.eq((-600..600).rev().map(|n| n.to_string())));

    let item = many.get(SortKey::of(7)).await.unwrap().unwrap();
    let replace = ItemWrite::put(item.sort_key, "new").if_version(item.version);
    assert!(many.write([replace.clone()]).await.unwrap().applied);
    assert_eq!(many.write([replace]).await.unwrap().failed, [0]);
    many.delete(SortKey::of(7)).await.unwrap();
    assert_eq!(many.get(SortKey::of(7)).await.unwrap(), None);
    for (key_bytes, value_bytes) in [(1_025, 1), (1, (8 << 20) + 1)] {
        let refused = many.put(vec![1; key_bytes], vec![1; value_bytes]).await.unwrap_err();
        assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
    }
}
