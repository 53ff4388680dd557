//! Has no code. Cargo unites the features of all default members, so this crate's dependencies decide how `cargo run` builds the
//! server. `cargo install` and `-p quorate` leave it out.
