//! Tests of whole members in virtual time: real engines and real bytes on a network that loses and
//! delays datagrams.

mod cluster_filter;
mod detection;
mod hostile;
mod lifecycle;
mod metadata;
mod partition;
mod world;
