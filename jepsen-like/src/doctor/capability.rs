//! The capabilities that the classes of faults require.

use std::process::Command;

use super::testbed::NetworkTestbed;
use crate::{
    exit::RunError,
    network::{self, NetworkMode},
};

/// A capability of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Capability {
    /// Signals to the harness's own processes: every machine has these.
    Signals,
    /// The server's test build breaks its own disk.
    TestBuild,
    /// Small disks in a mount namespace of the harness. The test build can stand in for them.
    Mounts,
    /// A C compiler builds a library that the nodes load with `LD_PRELOAD`.
    Preload,
    /// Links are cut.
    Rules,
    /// Datagrams are dropped at random.
    PacketLoss,
    /// Packets are read, held and sent on by the harness. Takes namespaces.
    Switch,
}

impl Capability {
    /// Whether the harness must be between the nodes.
    pub(crate) fn is_of_the_network(self) -> bool {
        !matches!(self, Self::Signals | Self::TestBuild | Self::Mounts | Self::Preload)
    }

    /// Tries the capability. Returns the evidence that it works, or the reason why it doesn't. To test namespaces, this
    /// process must be in one.
    pub(crate) fn try_out(self, network_mode: NetworkMode) -> Result<String, String> {
        match self {
            Self::Signals => return Ok("works everywhere".to_owned()),
            Self::TestBuild => {
                return Ok("works with the server's test build: run --test-build".to_owned());
            }
            Self::Mounts => {
                return network::mount_obstacle()
                    .map_or_else(|| Ok("mounted a tmpfs".to_owned()), Err);
            }
            Self::Preload => {
                let has_compiler = Command::new("cc").arg("--version").output().is_ok();
                return if cfg!(target_os = "linux") && has_compiler {
                    Ok("found the C compiler `cc`".to_owned())
                } else {
                    Err("needs Linux and the C compiler `cc`".to_owned())
                };
            }
            Self::Switch if network_mode != NetworkMode::Namespaces => {
                let why = "proxies pass bytes, not packets";
                return Err(network::obstacle().unwrap_or_else(|| why.to_owned()));
            }
            Self::Rules | Self::PacketLoss | Self::Switch => {}
        }
        let tried = NetworkTestbed::set_up(network_mode).and_then(|mut bench| match self {
            Self::Signals | Self::TestBuild | Self::Mounts | Self::Preload | Self::Rules => {
                bench.cut()
            }
            Self::PacketLoss => bench.lose(),
            Self::Switch => bench.delay(),
        });
        tried.map_err(|failure: RunError| failure.to_string()).flatten()
    }
}
