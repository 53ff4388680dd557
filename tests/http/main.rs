//! The HTTP contract, over real sockets with one or three nodes: each call, each row of the error table, and hostile
//! or careless clients.

#![expect(clippy::unwrap_used, reason = "a test's helper fails its test")]

mod access;
mod admin;
mod audit;
mod bulk;
mod calls;
mod clients;
mod closed;
mod contract_add;
mod contract_claim;
mod contract_errors;
mod contract_history;
mod contract_holder;
mod contract_list;
mod contract_queues;
mod contract_read;
mod contract_rules;
mod contract_workers;
mod dashboard;
mod dead_letters;
mod disks;
mod documents;
mod errors;
mod events;
mod farewell;
mod finding;
mod full_disk;
mod history;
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
mod queues;
mod reference;
mod retry;
mod rust_client;
mod schedules;
mod schemas;
mod statistics;
mod steps;
mod support;
mod table;
mod tls;
mod tokens;
mod troubles;
mod unavailable;
mod waiting_heartbeats;
mod workers;
