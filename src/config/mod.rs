//! The configuration: collected from all sources, then checked once.
//!
//! ```text
//!   flags ─────────────────────────────┐
//!   environment (QUEUE_*, then P2P_*) ─┼─▶ RawConfig: each key's value and origin ─▶ Config, or all errors
//!   file (cluster.yaml or .toml) ──────┘
//! ```
//! A flag overrides an environment variable, which overrides the file, which overrides the default. Setting a
//! key in several places is never an error. Only [`ProcessEnvironment`] reads the environment; checking is a
//! pure function of its arguments. Nothing is written to disk before the configuration is valid.

mod change;
mod client;
mod data_dir;
mod document;
mod error;
mod file;
mod parse;
mod process_environment;
mod raw;
pub mod secrets;
mod server;
mod settings;
mod spelling;
mod text;

pub use change::{CHANGEABLE, SettingsChange};
pub use client::{ClientConfig, Color, Format};
pub use data_dir::DataDirSearch;
pub use error::{ConfigError, ConfigErrors, Origin, Sourced};
pub use file::{ConfigFile, NodeEntry};
pub use parse::duration;
pub use parse::secret_file;
pub use process_environment::ProcessEnvironment;
pub use raw::{ExplainedSetting, FlagSetting, RawConfig};
pub use server::{Bootstrap, DerivedConfig, GossipProfile, LogFormat, TimingPreset};
pub use settings::{Audience, Config, DefaultValue, SettingDefinition, ValueKind, settings};
pub use text::{DecodeError, TextReader, text_of};
