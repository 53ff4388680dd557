//! The capabilities that the classes of faults require.

use std::process::Command;

use super::testbed::{NetworkTestbed, fail_lookup};
use crate::{
    exit::RunError,
    network::{self, NetworkMode},
};

/// Tries a fault on the testbed.
type TestbedTrial = fn(&mut NetworkTestbed) -> Result<Result<String, String>, RunError>;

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
    /// The nodes have host names, which the harness resolves. Takes namespaces.
    Dns,
}

impl Capability {
    /// Whether the harness must be between the nodes.
    pub(crate) fn is_of_the_network(self) -> bool {
        !matches!(self, Self::Signals | Self::TestBuild | Self::Mounts | Self::Preload)
    }

    /// Whether proxies aren't enough for it.
    pub(crate) const fn needs_namespaces(self) -> bool {
        matches!(self, Self::Switch | Self::Dns)
    }

    /// Tries the capability. Returns the evidence that it works, or the reason why it doesn't. To test namespaces, this
    /// process must be in one.
    pub(crate) fn try_out(self, network_mode: NetworkMode) -> Result<String, String> {
        let on_testbed = |trial: TestbedTrial| {
            let tried =
                NetworkTestbed::set_up(network_mode).and_then(|mut bench| trial(&mut bench));
            tried.map_err(|failure| failure.to_string()).flatten()
        };
        match self {
            Self::Signals => Ok("works everywhere".to_owned()),
            Self::TestBuild => {
                Ok("works with the server's test build: run --test-build".to_owned())
            }
            Self::Mounts => {
                network::mount_obstacle().map_or_else(|| Ok("mounted a tmpfs".to_owned()), Err)
            }
            Self::Preload => {
                let has_compiler = Command::new("cc").arg("--version").output().is_ok();
                if cfg!(target_os = "linux") && has_compiler {
                    Ok("found the C compiler `cc`".to_owned())
                } else {
                    Err("needs Linux and the C compiler `cc`".to_owned())
                }
            }
            Self::Switch | Self::Dns if network_mode != NetworkMode::Namespaces => {
                let why = "needs a network namespace for each node, not proxies";
                Err(network::obstacle().unwrap_or_else(|| why.to_owned()))
            }
            Self::Rules => on_testbed(NetworkTestbed::cut),
            Self::PacketLoss => on_testbed(NetworkTestbed::lose),
            Self::Switch => on_testbed(NetworkTestbed::delay),
            Self::Dns => fail_lookup(),
        }
    }
}
