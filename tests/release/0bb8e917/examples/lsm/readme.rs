use std::ops::Bound;
use std::sync::Arc;

use meridian_lsm::{Db, DbOptions, TreeConfig, Workers, WriteBatch};
use meridian_vfs::MemFs;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // `Arc::new(meridian_vfs::StdFs)` for a real disk; this one lives in memory.
    let fs = Arc::new(MemFs::new());
    let trees = vec![TreeConfig::new("cities"), TreeConfig::new("by-country")];
    let (db, recovery) = Db::open(fs, "/data".as_ref(), DbOptions::default(), trees)?;
    assert!(recovery.clean_shutdown);
    let workers = Workers::start(&db, 1)?;

    let (cities, by_country) = (db.tree("cities").unwrap(), db.tree("by-country").unwrap());
    let mut batch = WriteBatch::new();
    batch.put(&cities, "reykjavik", "population 139,000");
    batch.put(&by_country, "is/reykjavik", "");
    let commit = db.write(batch)?; // atomic over both trees, and visible now
    db.wait(&commit)?; // as durable as the sync policy promises
    db.sync()?; // makes all earlier writes durable

    let now = db.snapshot();
    assert_eq!(cities.get(b"reykjavik", &now)?.unwrap(), "population 139,000");
    let iceland = (Bound::Included("is/".into()), Bound::Excluded("is0".into()));
    assert_eq!(by_country.scan(iceland, &now).count(), 1);

    workers.stop();
    db.close()?;
    Ok(())
}
