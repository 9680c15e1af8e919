//! One entry of the route table: a handler and its description. The router and the OpenAPI
//! document are both built from these entries.

use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};
use meridian_wire::operations::AdminOperation;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::Desk;
use super::operations::operation;
use super::parameters::{self, Parameter};

pub(super) const JSON: &str = "application/json";
pub(super) const BYTES: &str = "application/octet-stream";

/// Returns a type's schema, and registers the types that it refers to.
pub(super) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// Who may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Anybody, without a login.
    Public,
    /// Users with the role `monitor`.
    Monitor,
    /// Any user. The handler makes a request, whose permission `Front` checks.
    PerRequest,
}

/// A body: its media type and, for JSON, its schema.
#[derive(Clone, Copy)]
pub(super) struct Content {
    pub(super) media_type: &'static str,
    pub(super) schema: Option<SchemaOf>,
}

impl Content {
    pub(super) fn json<T: JsonSchema>() -> Self {
        Self { media_type: JSON, schema: Some(SchemaGenerator::subschema_for::<T>) }
    }

    pub(super) const fn opaque(media_type: &'static str) -> Self {
        Self { media_type, schema: None }
    }
}

/// A response other than a problem. Replies with the same status are alternative media types.
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) description: &'static str,
    pub(super) content: Option<Content>,
}

/// One method on one path.
pub(super) struct Route {
    pub(super) method: Method,
    /// An axum path, optionally followed by `:action`. The actions of one path share a handler.
    pub(super) path: &'static str,
    pub(super) handler: MethodRouter<Desk>,
    pub(super) access: Access,
    /// The `operationId`, from which client generators name their methods.
    pub(super) name: &'static str,
    pub(super) summary: &'static str,
    /// Whether [`Self::name`] is an admin RPC, whose descriptor supplies the summary and bodies.
    pub(super) is_rpc: bool,
    /// Whether another node checks the options and serves the request.
    pub(super) is_relay: bool,
    /// The options that the handler obeys. [`super::accepted`] ignores or refuses the others.
    pub(super) parameters: Vec<Parameter>,
    pub(super) body: Option<Content>,
    pub(super) replies: Vec<Reply>,
    pub(super) reply_headers: Vec<Parameter>,
}

impl Route {
    /// A route for any logged-in user, whose handler extracts a [`super::extract::Call`].
    pub(super) fn new<T: 'static>(
        method: Method,
        path: &'static str,
        handler: impl Handler<T, Desk>,
        name: &'static str,
        summary: &'static str,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone());
        Self {
            handler: filter.map_or_else(|_custom| MethodRouter::new(), |it| on(it, handler)),
            method,
            path,
            access: Access::PerRequest,
            name,
            summary,
            is_rpc: false,
            is_relay: false,
            parameters: vec![parameters::TIMEOUT, parameters::REQUEST_ID],
            body: None,
            replies: Vec::new(),
            reply_headers: vec![parameters::REQUEST_ID],
        }
    }

    /// The route of the admin operation whose request is `O`.
    pub(super) fn operation<O: AdminOperation>(method: Method, path: &'static str) -> Self {
        let route = Self::new(method, path, operation::<O>, O::NAME, "");
        Self { is_rpc: true, ..route.with(&[parameters::NODE]) }
    }

    /// Marks a route that the listener answers itself, without a request to the service.
    pub(super) fn local(self, access: Access) -> Self {
        Self { access, parameters: Vec::new(), reply_headers: Vec::new(), ..self }
    }

    /// Adds the consistency level and the session of a data request.
    pub(super) fn of_data(self) -> Self {
        self.with(&[parameters::CONSISTENCY, parameters::SESSION])
            .returns_headers(&[parameters::SESSION])
    }

    /// Adds query parameters and request headers.
    pub(super) fn with(mut self, parameters: &[Parameter]) -> Self {
        self.parameters.extend(parameters);
        self
    }

    pub(super) fn takes<T: JsonSchema>(self) -> Self {
        Self { body: Some(Content::json::<T>()), ..self }
    }

    pub(super) fn takes_bytes(self) -> Self {
        Self { body: Some(Content::opaque(BYTES)), ..self }
    }

    /// Adds a 200 response in JSON.
    pub(super) fn returns<T: JsonSchema>(self) -> Self {
        self.reply(200, "Success", Some(Content::json::<T>()))
    }

    pub(super) fn reply(
        mut self,
        status: u16,
        description: &'static str,
        content: Option<Content>,
    ) -> Self {
        self.replies.push(Reply { status, description, content });
        self
    }

    pub(super) fn returns_headers(mut self, headers: &[Parameter]) -> Self {
        self.reply_headers.extend(headers);
        self
    }

    /// The path that the router matches. axum cannot match a suffix after a path parameter.
    pub(super) fn pattern(&self) -> &'static str {
        self.path.split_once(':').map_or(self.path, |(pattern, _action)| pattern)
    }
}
