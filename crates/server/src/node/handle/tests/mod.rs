//! Real nodes in this process, over loopback and temporary directories.

mod clocks;
mod cluster;
mod failover;
mod founding;
mod gossip;
mod leases;
mod long_polls;
mod payloads;
mod requests;
mod schedules;
mod system_failures;
mod upgrade;
mod voters;
