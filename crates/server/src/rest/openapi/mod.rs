//! `/openapi.json`: the route table as an OpenAPI 3.1 document.

mod constraints;
pub(super) mod foreign;
mod proto;

use axum::extract::State;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use meridian_types::Limits;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::Desk;
use super::parameters::{Parameter, Place};
use super::problem::Problem;
use super::route::{Access, Content, JSON, Route};
use proto::Messages;

const SCHEMAS: &str = "#/components/schemas/";

const DESCRIPTION: &str = "A masterless multi-datacenter key-value store. Any node serves any \
    request. Every GET route also answers HEAD. A node without users or a password needs no login.";

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/openapi.json", serve, "GetOpenApi", "Returns this document.")
            .local(Access::PerRequest)
            .returns::<Map<String, Value>>(),
    ]
}

async fn serve(State(desk): State<Desk>) -> Response {
    let build = || format!("{:#}", document(&super::routes::routes(), &desk.front.limits().data));
    ([(header::CONTENT_TYPE, JSON)], desk.openapi.get_or_init(build).clone()).into_response()
}

pub(super) fn document(routes: &[Route], limits: &Limits) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|it| it.definitions_path = SCHEMAS.into());
    let mut writer = Writer { types: settings.into_generator(), messages: Messages::load() };
    let mut paths = json!({});
    for route in routes {
        let (path, method) = (route.path.replace("{*", "{"), route.method.as_str().to_lowercase());
        paths[path][method] = writer.operation(route, limits);
    }
    let mut schemas = writer.messages.into_schemas();
    schemas.extend(writer.types.take_definitions(true));
    let mut schemas = Value::Object(schemas);
    constraints::constrain_schemas(&mut schemas, limits);
    // An admin operation reads a missing body as `{}`.
    for route in routes.iter().filter(|it| it.is_rpc && it.method == Method::POST) {
        let is_required = schemas[format!("v1.{}Request", route.name)]["required"].is_array();
        paths[route.path]["post"]["requestBody"]["required"] = is_required.into();
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Meridian",
            "version": env!("CARGO_PKG_VERSION"),
            "description": DESCRIPTION,
            "license": { "name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE") },
        },
        "paths": paths,
        "security": [{ "bearer": [] }, { "basic": [] }, {}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "bearer": { "type": "http", "scheme": "bearer" },
                "basic": { "type": "http", "scheme": "basic" },
            },
        },
    })
}

/// Collects the schemas that operations refer to.
struct Writer {
    types: SchemaGenerator,
    messages: Messages,
}

impl Writer {
    fn operation(&mut self, route: &Route, limits: &Limits) -> Value {
        let mut parameters = path_parameters(route.pattern());
        for parameter in &route.parameters {
            let mut described = self.parameter(parameter);
            described["name"] = parameter.name.into();
            described["in"] =
                json!(if parameter.place == Place::Header { "header" } else { "query" });
            parameters.push(described);
        }
        parameters
            .iter_mut()
            .for_each(|it| constraints::constrain_parameter(it, route.path, limits));
        let tag = route.path.strip_prefix("/v1/").and_then(|rest| rest.split('/').next());
        let mut operation = json!({
            "operationId": route.name,
            "summary": route.summary,
            "tags": [tag.unwrap_or("node")],
            "parameters": parameters,
            "responses": self.responses(route),
        });
        if let Some(Content { media_type, schema }) = route.body {
            let content = json!({ media_type: self.media(Content { media_type, schema }) });
            operation["requestBody"] = json!({ "required": schema.is_some(), "content": content });
        }
        if let Some(rpc) = route.is_rpc.then(|| self.messages.rpc(route.name)).flatten() {
            let content = |schema: Value| json!({ JSON: { "schema": schema } });
            operation["summary"] = rpc.comment.into();
            operation["responses"]["200"] = json!({
                "description": "Success",
                "headers": self.headers(route),
                "content": content(rpc.response),
            });
            if route.method != Method::GET {
                operation["requestBody"] = json!({ "content": content(rpc.request) });
            }
        }
        if route.access == Access::Public {
            operation["security"] = json!([]);
        }
        operation
    }

    fn responses(&mut self, route: &Route) -> Value {
        let problem = json!({ "application/problem+json": self.media(Content::json::<Problem>()) });
        let mut responses = json!({ "default": { "description": "An error", "content": problem } });
        for reply in &route.replies {
            let response = &mut responses[reply.status.to_string()];
            if response.is_null() {
                *response =
                    json!({ "description": reply.description, "headers": self.headers(route) });
            }
            if let Some(content) = reply.content {
                response["content"][content.media_type] = self.media(content);
            }
        }
        responses
    }

    fn headers(&mut self, route: &Route) -> Map<String, Value> {
        route.reply_headers.iter().map(|it| (it.name.to_owned(), self.parameter(it))).collect()
    }

    fn parameter(&mut self, parameter: &Parameter) -> Value {
        json!({ "description": parameter.description, "schema": (parameter.schema)(&mut self.types) })
    }

    fn media(&mut self, content: Content) -> Value {
        match content.schema {
            Some(schema) => json!({ "schema": schema(&mut self.types) }),
            None => json!({ "schema": { "type": "string", "format": "binary" } }),
        }
    }
}

fn path_parameters(pattern: &str) -> Vec<Value> {
    let names = pattern.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let describe = |name: &str| {
        let description = match name {
            "*key" => "The key: any bytes, percent-encoded.".to_owned(),
            "table" if !pattern.contains("{keyspace}") => "`keyspace.table`.".to_owned(),
            "name" => "The name.".to_owned(),
            other => format!("The name of the {other}."),
        };
        json!({
            "name": name.trim_start_matches('*'),
            "in": "path",
            "required": true,
            "description": description,
            "schema": { "type": "string", "minLength": 1 },
        })
    };
    names.map(describe).collect()
}
