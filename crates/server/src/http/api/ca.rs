//! `GET /ca`: the certificates of the cluster's authorities.

use wire::{ApiError, Code};

use crate::http::{
    call::Call,
    reply::{self, Failure, Response},
};

/// The media type of PEM.
pub(super) const PEM: &str = "application/x-pem-file";

pub(super) async fn ca(call: Call) -> Result<Response, Failure> {
    call.no_query()?;
    let Some(tls) = &call.server.tls else {
        let error = "This server has no certificate: it was started without a cluster key.";
        return Err(ApiError::new(Code::NotFound, error).into());
    };
    Ok(reply::text(PEM, tls.authorities()))
}
