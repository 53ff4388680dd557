//! The results and failures of calls, their HTTP responses, and the encodings that a request may have.

mod encoding;
mod failure;
mod response;

pub(crate) use encoding::ContentEncoding;
pub(crate) use failure::{SingleOrBatch, accepted, refusal, refused};
pub(crate) use response::{Failure, Reply, Response, X_QUEUE_REV, stream, text, without_body};
