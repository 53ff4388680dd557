//! The reasons why a call can fail, and whether the call may have been applied.

use crate::wire::{ApiError, Code};

/// The reason why a call failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// A server responded with an error, which says whether anything was applied.
    #[error("{}", .0.error)]
    Api(Box<ApiError>),
    /// No server was reached. The call was certainly not applied.
    #[error("can't connect to {addresses}: {reason}")]
    Unreachable {
        /// The servers that were tried, comma-separated.
        addresses: String,
        /// The error at the last server.
        reason: String,
    },
    /// The request was sent at least once, and no response came in time. It may have been applied,
    /// and still may be. You can safely repeat it with the same identity.
    #[error("the outcome is unknown: {reason}")]
    Unknown {
        /// The last error.
        reason: String,
    },
    /// The response doesn't follow this API.
    #[error("{address} sent an unexpected response: {reason}")]
    BadAnswer {
        /// The address that responded.
        address: String,
        /// What is wrong with the response.
        reason: String,
    },
}

impl ClientError {
    /// Whether a server refused the call because its access token is missing, unknown, revoked or expired.
    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Api(error) if error.code == Code::Unauthorized)
    }

    /// Whether the cluster refused the call because it is short of memory or disk space.
    pub fn is_shortage(&self) -> bool {
        matches!(self, Self::Api(error) if matches!(error.code, Code::MemoryFull | Code::DiskFull))
    }

    /// Whether the same call may succeed later.
    pub fn may_still_get_response(&self) -> bool {
        match self {
            Self::Api(error) => error.retryable,
            Self::Unreachable { .. } | Self::Unknown { .. } => true,
            Self::BadAnswer { .. } => false,
        }
    }
}
