//! `GET /ca`: the certificates of the cluster's authorities.

use crate::{
    http::{
        answer::{self, Failure, Response},
        call::Call,
    },
    wire::{ApiError, Code},
};

/// The media type of PEM.
pub(super) const PEM: &str = "application/x-pem-file";

pub(super) async fn ca(call: Call) -> Result<Response, Failure> {
    call.no_query()?;
    let Some(tls) = &call.server.tls else {
        let error = "This server has no certificate: it was started without a cluster key.";
        return Err(ApiError::new(Code::NotFound, error).into());
    };
    Ok(answer::text(PEM, tls.authorities()))
}
