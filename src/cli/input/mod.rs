//! Reads what the user gives: the values of flags, settings, text files, files of jobs and keys.

pub(crate) mod child_items;
pub(crate) mod clock_time;
pub(crate) mod decoded;
pub(crate) mod filter;
pub(crate) mod job_defaults;
pub(crate) mod job_file;
pub(crate) mod key_files;
pub(crate) mod line_hints;
pub(crate) mod needs;
pub(crate) mod setting_args;
pub(crate) mod states;
mod values;

pub(crate) use values::{as_typed, duration_within, json, milliseconds, tag};
