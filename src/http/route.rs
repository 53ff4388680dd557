//! One route: its method and path, its handler and its documentation.

use std::{fmt, pin::Pin};

use hyper::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::{
    answer::{Failure, Response},
    audited::Audited,
    call::{Arrival, Taken},
};
use crate::{queue::Scope, wire::Code};

/// Returns a reference to a type's schema, and adds the schema to the generator's collection.
pub(super) type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// One row of the table in `api/routes.rs`.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    /// The scopes of which a token needs one. Empty: everyone may call, without a token.
    pub(super) scopes: &'static [Scope],
    /// A sentence that describes the route.
    pub(super) summary: &'static str,
    /// The type of the parameter in the path's braces.
    pub(super) path_parameter: Option<SchemaOf>,
    /// The type of the query, and the fields of the type that the route accepts.
    pub(super) query: Option<(SchemaOf, &'static [&'static str])>,
    /// The type of the request's body.
    pub(super) request: Option<SchemaOf>,
    /// Whether the request must have a body.
    pub(super) is_request_required: bool,
    /// Whether the header `Idempotency-Key` makes the call safe to retry.
    pub(super) takes_idempotency_key: bool,
    pub(super) answer: Content,
    /// The possible statuses of a successful answer.
    pub(super) statuses: &'static [u16],
    /// The typical errors of the route. All routes can have others, such as `invalid_argument`.
    pub(super) errors: &'static [Code],
    /// The calls that enter the audit; `None`: only those that are refused before the handler gets them.
    pub(super) audited: Option<Audited>,
    pub(super) handler: Handler,
}

/// The function that answers a route's requests.
pub(super) struct Handler(Box<dyn Fn(Arrival) -> Answering + Send + Sync>);

type Answering = Pin<Box<dyn Future<Output = Response> + Send>>;

impl Handler {
    fn new<C, F, A>(handle: fn(C) -> F) -> Self
    where
        C: Taken + Send + 'static,
        F: Future<Output = Result<A, Failure>> + Send + 'static,
        A: Into<Response> + 'static,
    {
        let answer = async move |arrival| handle(C::of(arrival).await?).await;
        Self(Box::new(move |arrival| {
            Box::pin(async move { answer(arrival).await.map_or_else(Response::from, A::into) })
        }))
    }

    pub(super) fn answer(&self, arrival: Arrival) -> Answering {
        (self.0)(arrival)
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Handler")
    }
}

/// The body of a successful answer.
#[derive(Debug, Clone, Copy)]
pub(super) enum Content {
    /// JSON of this schema.
    Json(SchemaOf),
    /// Server-sent events whose data is JSON of this schema.
    Events(SchemaOf),
    /// A body of this other media type.
    Other(&'static str),
}

impl Route {
    /// Creates a route whose requests this handler answers.
    pub(super) fn new<C, F, A>(
        method: Method,
        path: &'static str,
        scopes: &'static [Scope],
        handle: fn(C) -> F,
    ) -> Self
    where
        C: Taken + Send + 'static,
        F: Future<Output = Result<A, Failure>> + Send + 'static,
        A: Into<Response> + 'static,
    {
        Self {
            method,
            path,
            scopes,
            summary: "",
            path_parameter: None,
            query: None,
            request: None,
            is_request_required: false,
            takes_idempotency_key: false,
            answer: Content::Other("application/json"),
            statuses: &[200],
            errors: &[],
            audited: None,
            handler: Handler::new(handle),
        }
    }

    /// The route's method, as `OpenAPI` writes it.
    pub(super) fn verb(&self) -> String {
        self.method.as_str().to_ascii_lowercase()
    }

    /// Sets the sentence that describes the route.
    pub(super) fn says(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    /// Sets the type of the parameter in the path.
    pub(super) fn of<T: JsonSchema>(self) -> Self {
        Self { path_parameter: Some(schema_of::<T>), ..self }
    }

    /// Accepts these fields of `T` in the query.
    pub(super) fn query<T: JsonSchema>(self, fields: &'static [&'static str]) -> Self {
        Self { query: Some((schema_of::<T>, fields)), ..self }
    }

    /// Requires a `T` as the request's body.
    pub(super) fn takes<T: JsonSchema>(self) -> Self {
        Self { is_request_required: true, ..self.may_take::<T>() }
    }

    /// Accepts a `T` as the request's body, or an empty body.
    pub(super) fn may_take<T: JsonSchema>(self) -> Self {
        Self { request: Some(schema_of::<T>), ..self }
    }

    /// Accepts a `T` or an empty body where a release accepted an `Old`, which has fewer fields. The document goes on
    /// naming `Old`, because generated clients use that name.
    pub(super) fn may_take_wider<Old: JsonSchema, T: JsonSchema>(self) -> Self {
        let wider: SchemaOf = |schemas| {
            let mut schema = schema_of::<Old>(schemas);
            let fields = T::json_schema(schemas).remove("properties");
            schema.insert("properties".to_owned(), fields.unwrap_or_default());
            schema
        };
        Self { request: Some(wider), ..self }
    }

    /// Accepts the header `Idempotency-Key`, which makes the call safe to retry.
    pub(super) fn takes_idempotency_key(self) -> Self {
        Self { takes_idempotency_key: true, ..self }
    }

    /// Answers with a `T` as JSON.
    pub(super) fn answers<T: JsonSchema>(self) -> Self {
        Self { answer: Content::Json(schema_of::<T>), ..self }
    }

    /// Answers with a stream of server-sent events, each of which has a `T` as its data.
    pub(super) fn streams<T: JsonSchema>(self) -> Self {
        Self { answer: Content::Events(schema_of::<T>), ..self }
    }

    /// Answers with a body of this media type.
    pub(super) fn answers_media(self, media_type: &'static str) -> Self {
        Self { answer: Content::Other(media_type), ..self }
    }

    /// Sets the possible statuses of a successful answer, instead of 200.
    pub(super) fn with_statuses(self, statuses: &'static [u16]) -> Self {
        Self { statuses, ..self }
    }

    /// Sets the typical errors of the route.
    pub(super) fn fails(self, errors: &'static [Code]) -> Self {
        Self { errors, ..self }
    }

    /// Brings all calls to the audit, with these fields of their bodies. `a.b` is the field `b` of the object `a`.
    pub(super) fn audits(self, fields: &'static [&'static str]) -> Self {
        Self { audited: Some(Audited::All(fields)), ..self }
    }

    /// Brings the calls to the audit whose body names a queue.
    pub(super) fn audits_those_of_queues(self, fields: &'static [&'static str]) -> Self {
        Self { audited: Some(Audited::OfQueues(fields)), ..self }
    }

    /// The name in the braces of the route's path.
    pub(super) fn parameter_name(&self) -> Option<&'static str> {
        let (_, rest) = self.path.split_once('{')?;
        rest.split_once('}').map(|(name, _)| name)
    }
}

fn schema_of<T: JsonSchema>(schemas: &mut SchemaGenerator) -> Schema {
    schemas.subschema_for::<T>()
}
