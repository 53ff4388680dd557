//! Tests of whole members in virtual time: real engines and real bytes on a network that loses and
//! delays datagrams.

mod detection;
mod hostile;
mod life;
mod lineage;
mod metadata;
mod partition;
mod world;
