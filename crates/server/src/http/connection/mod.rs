//! One connection of a client: its two ends, its limits and deadlines, and the responses on their way through it.

mod activity;
mod credentials;
mod delivery;
mod limits;
mod peer;
mod sending;

pub(crate) use activity::Activity;
pub(crate) use credentials::Credentials;
pub(crate) use delivery::UndeliveredJobs;
pub use limits::{Exposure, LeaderWaitTimeout, Limits};
pub(crate) use peer::{
    ConnectionAddresses, PROXY_NEEDS_TLS, host, is_address_or_localhost, is_loopback_host,
    is_passed_on, without_port,
};
pub(crate) use sending::{BackupResponse, Body, FullBody, TrackedBody};
