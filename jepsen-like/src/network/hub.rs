//! The hub: the namespace that routes between the nodes, with its links (legs) and its firewall rules.

use std::{
    io::Write as _,
    net::Ipv4Addr,
    process::{Command, Stdio},
};

use super::{
    DnsServer, InjectedRoundTrips,
    impairment::{Impairment, PacketStats},
    isolation::run,
    rules::{Rule, packets, script},
    switch::PacketDelaySwitch,
};
use crate::exit::RunError;

/// This process's own network namespace, once [`super::enter`] has made it the hub.
pub(crate) struct HubNamespace {
    rules: Vec<Rule>,
    legs: Vec<(String, String)>,
    /// Sends on what the rules drop, when links are impaired.
    switch: Option<PacketDelaySwitch>,
    /// The links that are long for the whole run, and their switches. Their rules stand behind those of the faults.
    long_links: Vec<Rule>,
    delays: Vec<PacketDelaySwitch>,
    /// `None` if look-ups can't be redirected on this machine. The nodes then use addresses, and `doctor` has the reason.
    pub(super) dns: Option<DnsServer>,
}

impl HubNamespace {
    pub(crate) fn new() -> Self {
        let dns = DnsServer::start().ok();
        Self { rules: vec![], legs: vec![], switch: None, long_links: vec![], delays: vec![], dns }
    }

    /// Creates a namespace with this name and one link to the hub. Returns its address. Names and numbers (1–250) must
    /// be unique.
    pub(crate) fn add_leg(&mut self, name: &str, number: u8) -> Result<Ipv4Addr, RunError> {
        let (address, gateway) = (address_of(number), Ipv4Addr::new(10, 77, number, 254));
        let (inner, outer) = (format!("{address}/24"), format!("{gateway}/24"));
        let link = format!("leg{number}");
        run("ip", &["netns", "add", name])?;
        self.legs.push((name.to_owned(), link.clone()));
        let pair = ["type", "veth", "peer", "name", "eth0", "netns", name];
        run("ip", &[&["link", "add", &link], &pair[..]].concat())?;
        run("ip", &["address", "add", &outer, "dev", &link])?;
        run("ip", &["link", "set", &link, "up"])?;
        run("ip", &["-n", name, "address", "add", &inner, "dev", "eth0"])?;
        run("ip", &["-n", name, "link", "set", "eth0", "up"])?;
        run("ip", &["-n", name, "link", "set", "lo", "up"])?;
        run("ip", &["-n", name, "route", "add", "default", "via", &gateway.to_string()])?;
        Ok(address)
    }

    /// Delays the packets between the nodes with these numbers from now on. Of the faults, only those that drop all packets of a
    /// protocol work on such links.
    pub(crate) fn set_apart(
        &mut self,
        nodes: u8,
        distance: InjectedRoundTrips,
    ) -> Result<(), RunError> {
        let addresses: Vec<_> = (1..=nodes).map(address_of).collect();
        for (seed, (rules, delay)) in (0..).zip(distance.links(&addresses)) {
            self.long_links.extend(rules.iter().cloned());
            self.delays.push(PacketDelaySwitch::start(rules, delay, seed)?);
        }
        self.set(vec![])?;
        self.delays.iter().for_each(PacketDelaySwitch::turn_on);
        Ok(())
    }

    /// Delays, reorders or damages the packets that these rules would drop.
    pub(crate) fn impair(
        &mut self,
        rules: Vec<Rule>,
        impairment: Impairment,
        seed: u64,
    ) -> Result<(), RunError> {
        let switch = PacketDelaySwitch::start(rules.clone(), impairment, seed)?;
        self.set(rules)?;
        switch.turn_on();
        self.switch = Some(switch);
        Ok(())
    }

    /// The counts of packets on impaired links.
    pub(crate) fn handled(&self) -> PacketStats {
        self.switch.as_ref().map(PacketDelaySwitch::handled).unwrap_or_default()
    }

    /// Puts these rules, and no other, in force: all at once. No link is impaired any more.
    pub(crate) fn set(&mut self, rules: Vec<Rule>) -> Result<(), RunError> {
        let failed = || RunError::harness("iptables-restore");
        let mut process = Command::new("iptables-restore")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .map_err(failed())?;
        let mut input = process.stdin.take().expect("it is a pipe");
        let table = [&rules[..], &self.long_links].concat();
        input.write_all(script(&table).as_bytes()).map_err(failed())?;
        drop(input);
        let status = process.wait().map_err(failed())?;
        if !status.success() {
            return Err(failed()(std::io::Error::other(format!("ended with {status}"))));
        }
        self.delays.iter().for_each(|delay| delay.cut(rules.clone()));
        self.rules = rules;
        self.switch = None;
        Ok(())
    }

    /// No rules: every packet passes.
    pub(crate) fn heal(&mut self) -> Result<(), RunError> {
        if self.rules.is_empty() { Ok(()) } else { self.set(vec![]) }
    }

    /// How many packets matched each rule since it came into force, in the order of the rules.
    pub(crate) fn packets(&self) -> Result<Vec<(Rule, u64)>, RunError> {
        let output = Command::new("iptables")
            .args(["-L", "FORWARD", "-nvx"])
            .stdin(Stdio::null())
            .output()
            .map_err(RunError::harness("iptables -L"))?;
        let counts = packets(&String::from_utf8_lossy(&output.stdout));
        if counts.len() != self.rules.len() + self.long_links.len() {
            let wrong = format!("shows {} rules of {}", counts.len(), self.rules.len());
            return Err(RunError::harness("iptables -L")(std::io::Error::other(wrong)));
        }
        Ok(self.rules.iter().cloned().zip(counts).collect())
    }
}

impl Drop for HubNamespace {
    /// Frees the names for the next cluster of the run. What fails here ends with the run.
    fn drop(&mut self) {
        drop(self.heal());
        for (name, link) in &self.legs {
            drop(run("ip", &["link", "delete", link]));
            drop(run("ip", &["netns", "delete", name]));
        }
    }
}

/// The address at the far end of a leg.
pub(super) const fn address_of(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, number, 1)
}
