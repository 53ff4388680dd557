//! Reads what the user gives: the values of flags, settings, text files and keys.

pub(crate) mod decoded;
pub(crate) mod filter;
pub(crate) mod key_files;
pub(crate) mod needs;
pub(crate) mod past_time;
pub(crate) mod setting_args;
pub(crate) mod states;
mod values;

pub(crate) use values::{as_typed, duration_within, json, milliseconds, tag};
