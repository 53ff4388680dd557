//! The table of SQS calls. They are routes named `/sqs/ACTION`, so scopes, limits, metrics and the audit work as for any call.

use hyper::{
    HeaderMap, Method, Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HeaderName},
};
use tls::AwsAuthorizationHeader;

use super::{
    call::SqsCall,
    errors::{JSON, error, refusal},
    fields::RawJsonFields,
    handles, move_task, queues, receive, send,
};
use crate::http::{
    call::{
        AdmittedRequest, Call, FromRequest, Route,
        scopes::{ADD, ANY, CLAIM, EVERYONE, MANAGE},
    },
    reply::{self, Failure, Reply, Response},
};

/// The header that names the action.
pub(crate) const X_AMZ_TARGET: HeaderName = HeaderName::from_static("x-amz-target");
/// The fields that the audit shows of a change of a queue.
const AUDITED: &[&str] = &[
    "QueueName",
    "QueueUrl",
    "Attributes.VisibilityTimeout",
    "Attributes.MessageRetentionPeriod",
    "Attributes.RedrivePolicy",
    "Attributes.DelaySeconds",
];
const NO_XML: &str = "<ErrorResponse><Error><Type>Sender</Type><Code>InvalidAction</Code><Message>This server speaks only the \
    JSON protocol of SQS, not the XML protocol. AWS's own SDKs have used JSON since about November 2023: update yours. \
    Some other libraries speak only XML even in their newest release, and must be replaced.</Message></Error></ErrorResponse>";

/// Finds the routes of SQS calls.
#[derive(Debug)]
pub(crate) struct SqsRouter {
    actions: Vec<Route>,
    unsupported: Route,
    xml: Route,
}

/// A route whose handler gets the call and the fields of its body.
macro_rules! action {
    ($name:literal, $scopes:expr, $handler:path) => {{
        async fn handle(arrival: AdmittedRequest) -> Result<Response, Failure> {
            let response = async {
                let (sqs, body) = open(arrival).await?;
                $handler(&sqs, body).await
            };
            Ok(response.await.map_or_else(refusal, respond))
        }
        Route::new(Method::POST, concat!("/sqs/", $name), $scopes, handle).for_restricted_tokens()
    }};
}

impl SqsRouter {
    pub(crate) fn new() -> Self {
        let actions = vec![
            action!("SendMessage", ADD, send::send).takes_turns(),
            action!("SendMessageBatch", ADD, send::send_batch).takes_turns(),
            action!("ReceiveMessage", CLAIM, receive::receive),
            action!("DeleteMessage", CLAIM, handles::delete),
            action!("DeleteMessageBatch", CLAIM, handles::delete_batch),
            action!("ChangeMessageVisibility", CLAIM, handles::change),
            action!("ChangeMessageVisibilityBatch", CLAIM, handles::change_batch),
            action!("GetQueueUrl", ANY, queues::url),
            action!("GetQueueAttributes", ANY, queues::attributes),
            action!("ListQueues", ANY, queues::list),
            action!("ListQueueTags", ANY, queues::tags),
            action!("ListDeadLetterSourceQueues", ANY, queues::sources),
            // Workers call it at their start. The handler demands more if the queue doesn't exist.
            action!("CreateQueue", ANY, queues::create).audits_changes(AUDITED),
            action!("SetQueueAttributes", MANAGE, queues::set).audits(AUDITED),
            action!("TagQueue", MANAGE, queues::tag).audits(AUDITED),
            action!("UntagQueue", MANAGE, queues::untag).audits(AUDITED),
            action!("PurgeQueue", MANAGE, queues::purge).audits(AUDITED),
            action!("DeleteQueue", MANAGE, queues::delete).audits(AUDITED),
            action!("StartMessageMoveTask", MANAGE, move_task::start)
                .audits(&["SourceArn", "DestinationArn"]),
        ];
        Self {
            actions,
            unsupported: Route::new(Method::POST, "/sqs/unsupported", ANY, unsupported)
                .for_restricted_tokens(),
            xml: Route::new(Method::POST, "/sqs/xml", EVERYONE, xml),
        }
    }

    /// The route of an SQS call, on any path. `None` for all other requests.
    pub(crate) fn find(&self, method: &Method, headers: &HeaderMap) -> Option<&Route> {
        if let Some(action) = action_in(headers).filter(|_| method == Method::POST) {
            let route = self.actions.iter().find(|route| route.path["/sqs/".len()..] == *action);
            return Some(route.unwrap_or(&self.unsupported));
        }
        // `Content-Type` doesn't show the XML protocol, because `curl -d` sends the same.
        let given = headers
            .get(AUTHORIZATION)
            .filter(|header| header.as_bytes().starts_with(tls::AWS_SCHEME.as_bytes()))?;
        let signature = AwsAuthorizationHeader::parse(given.to_str().ok()?)?;
        (signature.service == "sqs").then_some(&self.xml)
    }

    /// The route for the XML protocol, if this query or form has the parameter `Action`.
    pub(crate) fn find_xml(&self, form: &[u8]) -> Option<&Route> {
        form.split(|byte| *byte == b'&')
            .any(|part| part.starts_with(b"Action="))
            .then_some(&self.xml)
    }

    /// Whether the body of a request that is no call of the API may be a form of the XML protocol.
    pub(crate) fn may_have_form<B>(request: &Request<B>) -> bool {
        let first = request.uri().path().split('/').nth(1).unwrap_or_default();
        let is_queue_url =
            ["queue", "sqs"].contains(&first) || first.bytes().all(|byte| byte.is_ascii_digit());
        let is_signed = request
            .headers()
            .get(AUTHORIZATION)
            .is_some_and(|header| header.as_bytes().starts_with(b"AWS"));
        request.method() == Method::POST && (is_queue_url || is_signed)
    }
}

/// Whether the route with this path is an SQS call that changes nothing.
pub(crate) fn only_reads(path: &str) -> bool {
    path.starts_with("/sqs/Get") || path.starts_with("/sqs/List")
}

fn action_in(headers: &HeaderMap) -> Option<&str> {
    headers.get(X_AMZ_TARGET)?.to_str().ok()?.strip_prefix("AmazonSQS.")
}

async fn open(arrival: AdmittedRequest) -> Result<(SqsCall, RawJsonFields), Failure> {
    let mut sqs = SqsCall::from_request(arrival).await?;
    // The fields are slices of the body, which a call keeps while it waits for a leader.
    let body = sqs.call.take_counted_body()?;
    Ok((sqs, RawJsonFields::from_body(&body)?))
}

fn respond(reply: Reply) -> Response {
    let mut response = Response::from(reply);
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    response
}

async fn unsupported(arrival: AdmittedRequest) -> Result<Response, Failure> {
    let text = match action_in(arrival.request.headers()).unwrap_or_default() {
        "AddPermission" | "RemovePermission" => "This server has no permissions of SQS. Give each program its own access token: `queue token create`.".to_owned(),
        action if action.contains("MessageMoveTask") => "This server stores no move tasks: the messages have moved when StartMessageMoveTask returns.".to_owned(),
        action => format!("This server doesn't support the action {action:.80}."),
    };
    let failure = Call::from_request(arrival).await.err();
    Ok(refusal(failure.unwrap_or_else(|| error("UnsupportedOperation", text))))
}

async fn xml(mut arrival: AdmittedRequest) -> Result<Response, Failure> {
    // The caller needs no token, so nothing is decompressed for it.
    arrival.request.headers_mut().remove(CONTENT_ENCODING);
    Call::from_request(arrival).await?;
    let mut response = reply::text("text/xml", NO_XML);
    *response.status_mut() = StatusCode::BAD_REQUEST;
    Ok(response)
}
