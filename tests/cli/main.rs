//! The command line as a user drives it: the built binary, real processes, real ports.

#![expect(clippy::unwrap_used, reason = "whatever a test's own code cannot do fails the test")]

mod access;
mod admin;
mod audit;
mod backup;
mod bench;
mod called_back;
mod clients;
mod closed;
mod containers;
mod contract_config;
mod contract_history;
mod contract_output;
mod contract_queues;
mod contract_verbs;
mod dashboard;
mod dev;
mod events;
mod flow;
mod harness;
mod history;
mod import;
mod isolation;
mod logging;
mod many;
mod members;
mod operate;
mod post;
mod proxy;
mod restore;
mod run;
mod schedule;
mod secrets;
mod serve;
mod setup;
mod terminal;
mod top;
mod trust;
mod worker;
