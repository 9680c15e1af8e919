//! Records when each datacenter certainly had the application's writes from another.

use std::time::Duration;

use futures::future::join_all;
use meridian_client::operations::AwaitReplicationRequest;
use meridian_topology::DcInfo;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Inspector, await_replication};
use crate::application::Log;

/// The pause between two questions about one pair of datacenters.
const ASK_EVERY: Duration = Duration::from_millis(100);

impl Inspector<'_> {
    pub(super) async fn follow_arrivals(&self) {
        let Some(log) = &self.log else { return };
        let dcs = self.experiment.scenario.shape.topology().dcs();
        let ways = dcs.iter().flat_map(|from| dcs.iter().map(move |to| (from, to)));
        let ways = ways.filter(|(from, to)| from.id != to.id);
        join_all(ways.map(|(from, to)| self.follow_way(log, from, to))).await;
    }

    async fn follow_way(&self, log: &Mutex<Log>, from: &DcInfo, to: &DcInfo) {
        let nodes = self.experiment.nodes.iter().filter(|node| node.dc == from.id);
        let mut request = AwaitReplicationRequest::default();
        (request.sources, request.datacenters) = (vec![from.name.clone()], vec![to.name.clone()]);
        let mut covered = None;
        // The nodes take turns, because some may be down.
        for node in nodes.clone().cycle() {
            sleep(ASK_EVERY).await;
            let written = nodes.clone().filter_map(|it| log.lock().journal.last_write(it.id)).max();
            let asked = Instant::now();
            if written > covered && await_replication(&node.probe, request.clone()).await.is_ok() {
                covered = Some(asked);
                log.lock().journal.arrived((from.id, to.id), asked, Instant::now());
            }
        }
    }
}
