//! Moves the clocks of a user's programs, with `later.c`.

use std::{
    path::PathBuf,
    process::Command,
    time::{SystemTime, UNIX_EPOCH},
};

use crate::{harness::User, release::here};

/// Has an hour pass for this user's servers once the file exists.
pub(crate) fn an_hour_later(user: &mut User) -> PathBuf {
    preload(user);
    let hour = user.path("an-hour-later");
    user.set("AN_HOUR_LATER", &hour.display().to_string());
    hour
}

/// Sets the time of day of this user's programs, in ms since 1970. It goes on from there.
pub(crate) fn set_wall_clock(user: &mut User, at_ms: u64) {
    preload(user);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let offset = i128::from(at_ms / 1000) - i128::from(now);
    user.set("WALL_CLOCK_OFFSET", &offset.to_string());
}

fn preload(user: &mut User) {
    let library = user.path("later.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(here().join("later.c"));
    assert!(compiler.status().unwrap().success());
    user.set("LD_PRELOAD", &library.display().to_string());
}
