//! One route: its method and path, its handler and its documentation.

use std::{fmt, pin::Pin};

use hyper::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use state::Scope;
use wire::Code;

use super::{
    audited::AuditPolicy,
    request::{AdmittedRequest, FromRequest},
};
use crate::http::{
    reply::{Failure, Response},
    shared::RouteSuccesses,
};

/// Returns a reference to a type's schema, and adds the schema to the generator's collection.
pub(crate) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// One row of the table in `api/routes.rs`.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    /// The scopes of which a token needs one. Empty: everyone may call, without a token.
    pub(crate) scopes: &'static [Scope],
    /// Whether the handler keeps a token for some queues within them. Otherwise such a token is refused.
    pub(crate) is_confined: bool,
    /// A sentence that describes the route.
    pub(crate) summary: &'static str,
    /// The type of the parameter in the path's braces.
    pub(crate) path_parameter: Option<SchemaOf>,
    /// The type of the query, and the fields of the type that the route accepts.
    pub(crate) query: Option<(SchemaOf, Vec<&'static str>)>,
    /// The type of the request's body.
    pub(crate) request: Option<SchemaOf>,
    /// Whether the request must have a body.
    pub(crate) is_request_required: bool,
    /// Whether the header `Idempotency-Key` makes the call safe to retry.
    pub(crate) takes_idempotency_key: bool,
    /// Whether the header `X-Queue-If-Version` makes the call conditional.
    pub(crate) takes_precondition: bool,
    /// Whether its calls wait while others need the CPU.
    pub(crate) takes_turns: bool,
    pub(crate) response: ResponseContent,
    /// The possible statuses of a successful response.
    pub(crate) statuses: &'static [u16],
    /// The typical errors of the route. All routes can have others, such as `invalid_argument`.
    pub(crate) errors: &'static [Code],
    /// The calls that enter the audit; `None`: only those that are refused before the handler gets them.
    pub(crate) audited: Option<AuditPolicy>,
    pub(crate) handler: Handler,
    pub(crate) successes: RouteSuccesses,
}

/// The function that handles a route's requests.
pub(crate) struct Handler(Box<dyn Fn(AdmittedRequest) -> ResponseFuture + Send + Sync>);

type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

impl Handler {
    fn new<C, F, A>(handle: fn(C) -> F) -> Self
    where
        C: FromRequest + Send + 'static,
        F: Future<Output = Result<A, Failure>> + Send + 'static,
        A: Into<Response> + 'static,
    {
        let respond = async move |arrival| handle(C::from_request(arrival).await?).await;
        Self(Box::new(move |arrival| {
            Box::pin(async move { respond(arrival).await.map_or_else(Response::from, A::into) })
        }))
    }

    pub(crate) fn respond(&self, arrival: AdmittedRequest) -> ResponseFuture {
        (self.0)(arrival)
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Handler")
    }
}

/// The body of a successful response.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ResponseContent {
    /// JSON of this schema.
    Json(SchemaOf),
    /// JSON of this schema, or CSV if the query asks for it.
    JsonOrCsv(SchemaOf),
    /// Server-sent events whose data is JSON of this schema.
    Events(SchemaOf),
    /// A body of this other media type.
    Other(&'static str),
}

impl Route {
    /// Creates a route with this handler.
    pub(crate) fn new<C, F, A>(
        method: Method,
        path: &'static str,
        scopes: &'static [Scope],
        handle: fn(C) -> F,
    ) -> Self
    where
        C: FromRequest + Send + 'static,
        F: Future<Output = Result<A, Failure>> + Send + 'static,
        A: Into<Response> + 'static,
    {
        Self {
            method,
            path,
            scopes,
            is_confined: false,
            summary: "",
            path_parameter: None,
            query: None,
            request: None,
            is_request_required: false,
            takes_idempotency_key: false,
            takes_precondition: false,
            takes_turns: false,
            response: ResponseContent::Other("application/json"),
            statuses: &[200],
            errors: &[],
            audited: None,
            handler: Handler::new(handle),
            successes: RouteSuccesses::default(),
        }
    }

    /// The route's method, as `OpenAPI` writes it.
    pub(crate) fn verb(&self) -> String {
        self.method.as_str().to_ascii_lowercase()
    }

    /// Admits tokens for some queues. The handler must neither show nor change anything of other queues (S26).
    pub(crate) fn for_restricted_tokens(self) -> Self {
        Self { is_confined: true, ..self }
    }

    /// Whether a token for some queues may call this route, if it has the scope.
    pub(crate) fn allows_restricted_tokens(&self) -> bool {
        self.is_confined || self.scopes.is_empty()
    }

    /// Sets the sentence that describes the route.
    pub(crate) fn with_summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    /// Sets the type of the parameter in the path.
    pub(crate) fn with_request_type<T: JsonSchema>(self) -> Self {
        Self { path_parameter: Some(schema_of::<T>), ..self }
    }

    /// Accepts these fields of `T` in the query.
    pub(crate) fn query<T: JsonSchema>(self, fields: &[&'static str]) -> Self {
        Self { query: Some((schema_of::<T>, fields.to_vec())), ..self }
    }

    /// Makes the calls wait while others need the CPU.
    pub(crate) fn takes_turns(self) -> Self {
        Self { takes_turns: true, ..self }
    }

    /// Requires a `T` as the request's body.
    pub(crate) fn takes<T: JsonSchema>(self) -> Self {
        Self { is_request_required: true, ..self.may_take::<T>() }
    }

    /// Accepts a `T` as the request's body, or an empty body.
    pub(crate) fn may_take<T: JsonSchema>(self) -> Self {
        Self { request: Some(schema_of::<T>), ..self }
    }

    /// Accepts a `T` or an empty body where a release accepted an `Old`, which has fewer fields. The document goes on
    /// naming `Old`, because generated clients use that name.
    pub(crate) fn may_take_wider<Old: JsonSchema, T: JsonSchema>(self) -> Self {
        let wider: SchemaOf = |schemas| {
            let mut schema = schema_of::<Old>(schemas);
            let fields = T::json_schema(schemas).remove("properties");
            schema.insert("properties".to_owned(), fields.unwrap_or_default());
            schema
        };
        Self { request: Some(wider), ..self }
    }

    /// Accepts the header `Idempotency-Key`, which makes the call safe to retry.
    pub(crate) fn takes_idempotency_key(self) -> Self {
        Self { takes_idempotency_key: true, ..self }
    }

    /// Accepts the header `X-Queue-If-Version`.
    pub(crate) fn takes_precondition(self) -> Self {
        Self { takes_precondition: true, ..self }
    }

    /// Responds with a `T` as JSON.
    pub(crate) fn returns<T: JsonSchema>(self) -> Self {
        Self { response: ResponseContent::Json(schema_of::<T>), ..self }
    }

    /// Responds with a `T` as JSON, or with CSV.
    pub(crate) fn returns_or_csv<T: JsonSchema>(self) -> Self {
        Self { response: ResponseContent::JsonOrCsv(schema_of::<T>), ..self }
    }

    /// Responds with a stream of server-sent events, each of which has a `T` as its data.
    pub(crate) fn streams<T: JsonSchema>(self) -> Self {
        Self { response: ResponseContent::Events(schema_of::<T>), ..self }
    }

    /// Responds with a body of this media type.
    pub(crate) fn returns_media(self, media_type: &'static str) -> Self {
        Self { response: ResponseContent::Other(media_type), ..self }
    }

    /// Sets the possible statuses of a successful response, instead of 200.
    pub(crate) fn with_statuses(self, statuses: &'static [u16]) -> Self {
        Self { statuses, ..self }
    }

    /// Sets the typical errors of the route.
    pub(crate) fn fails(self, errors: &'static [Code]) -> Self {
        Self { errors, ..self }
    }

    /// Brings all calls to the audit, with these fields of their bodies. `a.b` is the field `b` of the object `a`.
    pub(crate) fn audits(self, fields: &'static [&'static str]) -> Self {
        Self { audited: Some(AuditPolicy::All(fields)), ..self }
    }

    /// Brings the calls to the audit that change something.
    pub(crate) fn audits_changes(self, fields: &'static [&'static str]) -> Self {
        Self { audited: Some(AuditPolicy::Changes(fields)), ..self }
    }

    /// Brings the calls to the audit that an operator makes, or whose body names a queue.
    pub(crate) fn audits_jobs(self, fields: &'static [&'static str]) -> Self {
        Self { audited: Some(AuditPolicy::OfJobs(fields)), ..self }
    }

    /// The name in the braces of the route's path.
    pub(crate) fn parameter_name(&self) -> Option<&'static str> {
        let (_, rest) = self.path.split_once('{')?;
        rest.split_once('}').map(|(name, _)| name)
    }
}

fn schema_of<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Schema {
    schemas.subschema_for::<T>()
}
