//! Real nodes in this process, over loopback and temporary directories.

mod clocks;
mod cluster;
mod failover;
mod founding;
mod gossip;
mod leases;
mod long_polls;
mod outside;
mod payloads;
mod requests;
mod schedules;
mod upgrade;
mod voters;
