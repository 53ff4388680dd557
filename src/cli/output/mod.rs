//! Prints results for people and for scripts: reports, tables, pages, screens and times.

pub(crate) mod child_rows;
pub(crate) mod job_table;
pub(crate) mod pages;
pub(crate) mod reader;
pub(crate) mod report;
pub(crate) mod screen;
pub(crate) mod settled;
pub(crate) mod times;
