// Answers the page's requests as a cluster of five datacenters with 20 nodes each would.

const DATACENTERS = ["us", "eu", "ap", "af", "sa"];
const namesIn = (datacenter) => Array.from({ length: 20 }, (_, at) => `${datacenter}-${at + 1}`);

function stats(home, polls) {
  const link = (datacenter) => {
    const behind = home === "eu" && datacenter === "us" ? 2_500 : 0;
    const round_trip_ms = home === datacenter ? 0 : 80;
    const reachable = home === "us" && datacenter === "sa" ? 0 : 20;
    const lag = { replicates: home !== datacenter, lag_ms: reachable > 0 ? behind : null };
    return { datacenter, peers: 20, reachable, ...lag, round_trip_ms, hints: 0, behind_writes: behind, behind_ms: behind };
  };
  return {
    uptime_ms: polls * 10_000,
    reads: polls * 100,
    writes: 0,
    errors: 0,
    latency: { 1_000_000: polls * 99, 50_000_000: polls },
    caches: [],
    disk_bytes: 0,
    compaction_written_bytes: 0,
    compaction_pending_bytes: 0,
    links: DATACENTERS.map(link),
  };
}

export async function mockLargeCluster(page) {
  const answer = (path, json) => page.route(`**/v1/${path}*`, (route) => route.fulfill({ json: json(route.request()) }));
  let polls = 0;
  await answer("whoami", () => ({ user: "default", monitor: true, admin: true, dev: false, default_consistency: "LOCAL_QUORUM" }));
  await answer("overview", () => {
    polls += 1;
    const node = (datacenter, name, at) => ({
      name,
      datacenter,
      rack: "abc"[at % 3],
      ...(name === "ap-7" ? { state: "down", error: "unreachable", stats: null } : { state: "up", error: "", stats: stats(datacenter, polls) }),
    });
    const nodes = DATACENTERS.flatMap((datacenter) => namesIn(datacenter).map((name, at) => node(datacenter, name, at)));
    return { cluster: "large", node: "us-1", nodes };
  });
  const progress = { received_bytes: 3e9, remaining_bytes: 6e9, bytes_per_second: 5e7, remaining_ms: 120_000, vnodes_to_receive: 9 };
  const stream = { keyspace: "shop", reason: "move", ...progress, waiting_for: [] };
  const backups = [{ command: "follow", location: "<b>s3</b>", state: "running", detail: "", age_ms: 9e4 }];
  const receiver = (name, disk_free_bytes, it) => ({ name, disk_free_bytes, disk_size_bytes: 1e12, streams: [it], backups });
  await answer("streams", () => ({ nodes: [receiver("eu-12", 5e10, stream), receiver("ap-20", 6e11, { ...stream, waiting_for: ["ap-7"] })] }));
  const replicas = Array.from({ length: 4096 * 3 }, (_, at) => 20 - (at % 20));
  const rings = DATACENTERS.map((datacenter) => ({ datacenter, nodes: namesIn(datacenter), width: 3, replicas }));
  await answer("routes", () => ({ version: "1", rings }));
  const counts = { planned: 600, moved: 150, copying: 8, catching_up: 2, leaving: 0, lost: 0, replicas: 3, wanted: 3 };
  const move = { keyspace: "shop", ...counts, missing: { "ap-7": 4 }, waits_for: [], left_ms: 90_000 };
  await answer("layout", (request) => ({ version: 2, nodes: {}, moving: request.postDataJSON().datacenter === "ap" ? [move] : [] }));
}
