//! The handlers of the API, one file per resource. The table in `routes` lists them all.

mod admin;
mod audit;
mod bulk;
mod ca;
mod children;
mod claims;
mod closing;
mod cluster;
mod dashboard;
mod dead_letters;
mod dependencies;
mod events;
mod history;
mod jobs;
mod lease;
mod list;
mod logs;
mod metrics;
mod openapi;
mod peers;
mod process;
mod queues;
mod read;
mod retention;
mod retry;
mod routes;
mod saved;
mod schedules;
mod settle;
mod signals;
mod statistics;
mod tokens;
mod voters;
mod why;
mod workers;

pub(crate) use routes::{RouteMatch, Router};
