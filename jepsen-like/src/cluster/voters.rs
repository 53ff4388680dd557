//! Adds and removes nodes, and deletes their data directories, while the cluster runs.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream},
    path::Path,
    sync::atomic::Ordering,
    time::Duration,
};

use hyper::Method;
use rustix::net::{AddressFamily, SocketType, bind, connect, socket};
use serde_json::Value;

use super::{Cluster, nodes::place};
use crate::{
    exit::RunError,
    http::HttpResponse,
    network::{inside, run_tool},
};

/// How long one request waits for a change of voters.
const LIMIT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Starts one more node, which waits to be given a vote, or asks for one under the name `joins_as`.
    pub(crate) fn add_node(&mut self, joins_as: Option<String>) -> Result<(), RunError> {
        self.last_number += 1;
        let mut node = place(&mut self.network, self.last_number)?;
        (node.is_founder, node.joins_as) = (false, joins_as);
        self.nodes.push(node);
        self.start_node(self.nodes.len() - 1)
    }

    /// Ends the node that came last, which has no vote any more.
    pub(crate) fn forget_last_node(&mut self) {
        drop(self.nodes.pop());
    }

    /// Kills a node, and waits until it has ended.
    pub(crate) fn kill_node(&mut self, index: usize) -> Result<(), RunError> {
        self.check_stays_up(&self.nodes[index])?;
        self.nodes[index].process = None;
        Ok(())
    }

    /// Kills a node and replaces its directory by an older copy.
    pub(crate) fn roll_back_directory(
        &mut self,
        index: usize,
        copy: &Path,
    ) -> Result<(), RunError> {
        self.lose_directory(index)?;
        run_tool("cp", &["-a", &copy.to_string_lossy(), &self.data_dir(index).to_string_lossy()])
    }

    /// Kills a node and deletes its directory. Under its name it can start again as an unknown node.
    pub(crate) fn lose_directory(&mut self, index: usize) -> Result<(), RunError> {
        self.kill_node(index)?;
        let node = &mut self.nodes[index];
        node.is_founder = false;
        node.lives.home.fetch_add(1, Ordering::SeqCst);
        let directory = self.data_dir(index);
        fs::remove_dir_all(&directory).map_err(RunError::harness(directory.display().to_string()))
    }

    /// The names of the voters, as a node has them.
    pub(crate) fn voters(&self, asked: usize) -> Result<Vec<String>, RunError> {
        self.eventually("a node names the voters", || {
            let status = self.control.get(self.nodes[asked].http, "/status")?;
            serde_json::from_value(status["voters"].clone()).ok()
        })
    }

    /// Repeats a request to change voters, the leader or settings until it succeeds. A final refusal is an error of the
    /// cluster, not of the harness.
    pub(crate) fn change(&self, path: &str, body: &Value, asked: usize) -> Result<(), RunError> {
        let response = self.eventually(&format!("{path} {body}"), || {
            let response = self.call_locally(asked, (Method::POST, path), body)?;
            // Still under way, or without a leader.
            (!matches!(response.status, 202 | 429 | 503 | 504)).then_some(response)
        })?;
        if response.is_ok() {
            return Ok(());
        }
        let (status, said) = (response.status, response.json());
        Err(RunError::Cluster(format!("{path} {body}: {status} {said}")))
    }

    /// Makes a call that a node accepts only from its own machine: from its namespace if it has one.
    pub(crate) fn call_locally(
        &self,
        asked: usize,
        (method, path): (Method, &str),
        body: &Value,
    ) -> Option<HttpResponse> {
        let (label, address) = (&self.nodes[asked].label, self.nodes[asked].http);
        if !self.network.has_namespaces() {
            return self.control.call(address, method, path, body.to_string().into(), LIMIT).ok();
        }
        let stream = inside(label, || from_loopback(address)).ok()?;
        self.control.call_over(stream, address, (method, path), body, LIMIT).ok()
    }
}

/// Connects to an address of this machine as its loopback interface.
fn from_loopback(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
    connect(&socket, &address)?;
    Ok(TcpStream::from(socket))
}
