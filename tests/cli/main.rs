//! The command line as a user drives it: the built binary, real processes, real ports.

// These tests need `/proc` and the tools of GNU.
#![cfg(target_os = "linux")]

mod access;
mod admin;
mod audit;
mod backup;
mod bench;
mod bulk;
mod children;
mod clients;
mod closed;
mod config;
mod containers;
mod dashboard;
mod deploys;
mod dev;
mod erase;
mod events;
mod flow_control;
mod harness;
mod history;
mod hung_files;
mod import;
mod isolation;
mod logging;
mod logs;
mod members;
mod operate;
mod output;
mod post;
mod proxy;
mod restore;
mod run;
mod schedule;
mod secrets;
mod serve;
mod setup;
mod slow_server;
mod steps;
mod terminal;
mod top;
mod trust;
mod verbs;
mod watch;
mod worker;
mod workflows;
