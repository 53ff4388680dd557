//! The HTTP contract, over real sockets with one or three nodes: each call, each row of the error table, and hostile
//! or careless clients.

#![expect(clippy::unwrap_used, reason = "a test's helper fails its test")]

mod access;
mod add;
mod admin;
mod audit;
mod bulk;
mod claim;
mod clients;
mod closed;
mod connection_limit;
mod dashboard;
mod dead_letters;
mod disks;
mod documents;
mod errors;
mod events;
mod finding;
mod full_disk;
mod history;
mod holder;
mod hostile;
mod lease;
mod list;
mod longpoll;
mod metrics;
mod next;
mod openapi;
mod overview;
mod peers;
mod placement;
mod problems;
mod queues;
mod read;
mod reference;
mod retry;
mod rules;
mod rust_client;
mod saved;
mod schedules;
mod schemas;
mod share_limits;
mod shared_limits;
mod shutdown;
mod sqs;
mod statistics;
mod steps;
mod support;
mod table;
mod tls;
mod tokens;
mod unavailable;
mod unique;
mod waiting_heartbeats;
mod workers;
