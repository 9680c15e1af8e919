use axum::body::Body;
use meridian_types::Limits;
use tonic::codegen::Service;

use super::*;
use crate::Health;
use crate::access::tests::{add_user, front};

struct Healthy;

impl HealthSource for Healthy {
    fn health(&self) -> Health {
        Health::ok()
    }
}

#[tokio::test]
async fn every_route_checks_a_permission() {
    let (front, service) = front(None);
    let bearer = format!("Bearer {}", add_user(&front, &[]));
    let mut router = router(Desk {
        front,
        metrics: Arc::new(Metrics::new()),
        health: Arc::new(Healthy),
        dev: None,
        openapi: Arc::default(),
    });
    for route::Route { path: pattern, access, .. } in routes() {
        let holds_no_data =
            pattern == "/" || pattern.starts_with("/health/") || pattern.starts_with("/console");
        assert_eq!(access == Access::Public, holds_no_data, "{pattern}");
        let path = pattern.replace("tables/{table}", "tables/a.b").replace(['{', '}', '*'], "");
        for method in ["GET", "PUT", "POST", "PATCH", "DELETE"] {
            let request = || Request::builder().method(method).uri(&path);
            let anonymous = router.call(request().body(Body::empty()).unwrap()).await.unwrap();
            if access == Access::Public {
                continue;
            }
            assert_eq!(anonymous.status(), StatusCode::UNAUTHORIZED, "{method} {path}");
            let request = request().header("authorization", &bearer).body(Body::from("{}"));
            let status = router.call(request.unwrap()).await.unwrap().status();
            // Every user may list the nodes, itself, and the tables on which it has a role, and wait
            // for replication, as a client does before it returns to its datacenter.
            let mut reached = std::mem::take(&mut *service.0.lock());
            reached.retain(|request| {
                !["ListTables", "Cluster", "GetRoutes", "AwaitReplication"].contains(&&**request)
            });
            let is_refused =
                !status.is_success() || ["/openapi.json", "/v1/whoami"].contains(&&*path);
            assert!(reached.is_empty() && is_refused, "{method} {path} needs no role");
        }
    }
}

#[test]
fn every_route_is_described() {
    let routes = routes();
    let document = openapi::document(&routes, &Limits::DEFAULT);
    let mut names = std::collections::BTreeSet::new();
    for route in &routes {
        let (path, method) = (route.path.replace('*', ""), route.method.as_str().to_lowercase());
        let operation = &document["paths"][&path][&method];
        assert_eq!(operation["operationId"], route.name, "{method} {path} is listed twice");
        assert!(names.insert(route.name), "two routes are named {}", route.name);
        assert_ne!(operation["summary"], "", "{} has no summary", route.name);
        let mut statuses = operation["responses"].as_object().unwrap().keys();
        assert!(statuses.any(|it| it.starts_with(['2', '3'])), "{} has no response", route.name);
    }
    for reference in document.to_string().split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some_and(|it| it.is_object()), "{pointer} is missing");
    }
}

#[test]
fn proto_comments_and_types_reach_the_document() {
    let document = openapi::document(&routes(), &Limits::DEFAULT);
    let summary = &document["paths"]["/v1/flush"]["post"]["summary"];
    assert_eq!(summary, "Writes all memtables of one node to SSTables.");
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["v1.CompactRequest"]["additionalProperties"], false);
    let tables = &schemas["v1.PrepareExportResponse"]["properties"]["tables"];
    assert_eq!(tables["description"], "The id of each table, by name.");
    assert_eq!(tables["additionalProperties"]["format"], "uint32");
}
