//! The least role of each request, and how denials reach the metrics and the audit log.

use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node, eventually};

use super::super::cli::run;

/// Each user may do more with the tables below than the one before.
const ROLES: [&str; 6] = [
    "admin:other,admin:app.chat",
    "read:app.items,read:app.typed,read:list.users",
    "write:app,write:list",
    "admin:app.new,admin:list.users",
    "admin:app,admin:list",
    "admin:*",
];

/// `FIRST_USER METHOD PATH [BODY]`.
const REQUESTS: &str = r#"
1 GET /v1/items/app/items/p
1 GET /v1/indexes/list/users/zip?eq=1
1 GET /v1/bounded-counters/app/typed/tea
1 POST /v1/indexes/list {"table":"list.users"}
1 POST /v1/conflicts/list {"table":"app.items"}
1 POST /v1/table-settings {"table":"app.items"}
2 POST /v1/items/app/items/p {"writes":[{"delete_range":{}}]}
2 POST /v1/bounded-counters/app/typed/tea {"amount":-1}
2 POST /v1/batches {"steps":[{"table":"app.chat","key":"p","item":{"delete_range":{}}},{"table":"app.typed","key":"tea","add":1}]}
4 POST /v1/sorted-tables {"table":"app.new"}
4 POST /v1/indexes {"table":"list.users","name":"new","field":"a.b"}
4 POST /v1/indexes/drop {"table":"list.users","name":"new"}
5 POST /v1/conflicts/node {}
5 POST /v1/bounded-counters/reclaim {"table":"app.typed"}
"#;

pub(super) async fn check(cluster: &Cluster, node: &Node) {
    let root = cluster.meridian(&["user", "create", "root", "--role", "admin:*"]).unwrap();
    let login = format!("--user root --password={}", root["password"].as_str().unwrap());
    let as_root = |line: String| {
        cluster.meridian(&Vec::from_iter(line.split(' ').chain(login.split(' ')))).unwrap()
    };
    let tokens = Vec::from_iter(ROLES.iter().enumerate().map(|(user, roles)| {
        as_root(format!("user create u{user} --no-password --role {roles}"));
        as_root(format!("token create u{user}"))["token"].as_str().unwrap().to_owned()
    }));
    for line in REQUESTS.trim().lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        let (first, body) = (words[0].parse::<usize>().unwrap(), words.get(3).unwrap_or(&""));
        for (user, token) in tokens[..=first].iter().enumerate() {
            let request = format!("{} {}\r\nAuthorization: Bearer {token}", words[1], words[2]);
            let (status, _, reply) = http(&node.rest, &request, body).unwrap();
            assert_eq!(status, if user < first { 403 } else { 200 }, "u{user} {line}: {reply}");
        }
    }
    for (user, expected) in [(1, 403), (2, 400)] {
        let request =
            format!("POST /v1/conflicts/resolve\r\nAuthorization: Bearer {}", tokens[user]);
        assert_eq!(http(&node.rest, &request, r#"{"table":"app.items"}"#).unwrap().0, expected);
    }
    for (command, is_allowed) in
        [("item list app.items p", true), ("item put app.items p k v", false)]
    {
        let output = run(node, &format!("{command} --token {}", tokens[1]), b"");
        let is_denied = String::from_utf8_lossy(&output.stderr).contains("MER-0010");
        assert_eq!((output.status.success(), is_denied), (is_allowed, !is_allowed), "{output:?}");
    }
    let request = format!("GET /metrics\r\nAuthorization: Bearer {}", tokens[5]);
    let (.., metrics) = http(&node.rest, &request, "").unwrap();
    let query = metrics.lines().find(|it| it.contains("\"scan\"") && it.contains("\"forbidden\""));
    assert!(query.is_some_and(|line| line.ends_with(" 1")), "{query:?}");
    let log = || std::fs::read_to_string(cluster.folder().join(&node.name).join("log")).unwrap();
    for parts in [
        ["\"u4\"", "CreateSortedTable", "app.new", "\"ok\""],
        ["\"u3\"", "CreateIndex", "list.users new field=a.b", "\"denied\""],
        ["\"u4\"", "DropIndex", "list.users new", "\"ok\""],
        ["\"u5\"", "ReclaimBounded", "app.typed", "\"ok\""],
    ] {
        let is_logged = async || log().lines().any(|line| parts.iter().all(|it| line.contains(it)));
        eventually(parts[1], is_logged).await.unwrap();
    }
}
