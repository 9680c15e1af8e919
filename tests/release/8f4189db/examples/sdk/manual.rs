use meridian_client::*;

async fn readme() -> anyhow::Result<()> {
    use meridian_client::{Client, ClientOptions};

    let client = Client::connect(ClientOptions::new(["127.0.0.1:9001", "127.0.0.1:9002"])).await?;
    let users = client.table("app.users")?;
    users.put("ann", "hello").await?;
    let values = users.get("ann").await?.values;
    Ok(())
}

async fn sdks() -> anyhow::Result<()> {
    use meridian_client::{Client, ClientOptions, Update};

    // After `meridian table create app.lists`.
    let client = Client::builder(ClientOptions::new(["127.0.0.1:9001"])).datacenter("eu").connect().await?;
    let lists = client.table("app.lists")?;
    lists.put("ann", "milk").await?;
    lists.update("ann", |siblings| {
        let mut items: Vec<&[u8]> = siblings.iter().map(|sibling| &sibling.value[..]).collect();
        items.push(b"tea");
        Update::put(items.join(&b','))
    }).await?;
    assert_eq!(lists.get("ann").await?.values[0].value, "milk,tea");
    Ok(())
}

async fn tls() -> anyhow::Result<()> {
    let security = Security::default()
        .with_tls(TlsOptions::default().with_ca_file("certs/ca.crt"))
        .with_user("ann", Password::from_file("ann.password")?);
    let client = Client::connect_with(ClientOptions::new(["db1.example.net:9001"]), &security).await?;
    Ok(())
}

async fn watch(client: Client, apply: fn(bytes::Bytes, WatchedState), save: fn(bytes::Bytes)) -> anyhow::Result<()> {
    let mut watch = Watch::new("shop.carts".parse()?, WatchedKeys::Prefix("eu/".into()));
    watch.initial = true;
    let mut watcher = client.watch(watch).await?;
    loop {
        match watcher.next().await? {
            WatchEvent::Change(change) => apply(change.key, change.state),
            WatchEvent::Checkpoint(checkpoint) => save(checkpoint.cursor),
            _ => {}
        }
    }
    Ok(())
}
