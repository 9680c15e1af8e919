use axum::body::Body;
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
    let mut router =
        router(Desk { front, metrics: Arc::new(Metrics::new()), health: Arc::new(Healthy) });
    for (pattern, access, _) in routes() {
        assert_eq!(access == Access::Public, pattern.starts_with("/health/"), "{pattern}");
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
            // Every user may list the nodes, and the tables on which it has a role.
            let mut reached = std::mem::take(&mut *service.0.lock());
            reached.retain(|request| request != "ListTables" && request != "Cluster");
            assert!(reached.is_empty() && !status.is_success(), "{method} {path} needs no role");
        }
    }
}
