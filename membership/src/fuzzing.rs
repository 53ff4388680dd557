//! The fuzz target of this crate. `fuzz/README.md` says how to run it.

use std::{
    collections::BTreeSet,
    sync::{Arc, RwLock},
};

use bytes::Bytes;

use crate::{
    Identity, Keyring, TimingProfile,
    engine::{ClockReading, Engine, EngineConfig},
    envelope::{COPY, DatagramSealer, SEAL_BYTES},
    profile::PACKET_BYTES_MAX,
    roster::Roster,
};

/// The fewest bytes of a datagram that can describe a member: an identity without a name.
const MEMBER_BYTES_MIN: usize = 8 + 4 + 4 + 2 + 8;
/// The most new datagrams that one datagram and one turn of the timers may cause, beyond the first to each address. A member
/// that was declared down writes once to every member that it considers dead.
const SENT_MAX: usize = 32;
/// The most turns that a member may take before it waits.
const TURNS_MAX: usize = 10;
const PAUSE_US: u64 = 50_000;

/// Passes datagrams to a member, each with its length (2 bytes) before it: as gossip of another member, and as a datagram
/// without an envelope. The member must not learn of more members than the bytes can describe, send only a few datagrams,
/// and be idle afterwards.
pub fn datagrams(bytes: &[u8]) {
    let identity = |name, address: &str, incarnation| {
        let address = address.parse().expect("it is an address");
        Identity::new(name, address, incarnation).expect("it is an identity")
    };
    let peer = identity("n1", "10.0.0.1:8771", 0x0102);
    let keyring = Keyring::new(vec![[1; 32]]);
    let mut of_peer = DatagramSealer::new("c", None, &peer, 1);
    let mut sealed = DatagramSealer::new("c", Some(&keyring), &peer, 1);
    let setup = EngineConfig {
        identity: identity("n2", "[fd00::2]:8771", 0x0304),
        cluster: "c".to_owned(),
        keyring: None,
        profile: TimingProfile::Lan,
        seed: 2,
    };
    let mut now = ClockReading { us: 0, wall_ms: 1_700_000_000_000 };
    let roster = Arc::new(RwLock::new(Roster::default()));
    let mut engine = Engine::new(setup, Arc::clone(&roster), now);
    engine.publish(Bytes::from_static(b"metadata"), now);
    let mut rest = bytes;
    while let Some((length, more)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes(*length)).min(more.len());
        let (gossip, more) = more.split_at(length);
        rest = more;
        engine.on_datagram(&mut of_peer.close(gossip, now.wall_ms), now);
        engine.on_datagram(&mut gossip.to_vec(), now);
        let opened = sealed.open(&mut gossip.to_vec(), now.wall_ms).is_ok();
        assert!(!opened, "a datagram was opened that nobody sealed");
        now.us += PAUSE_US;
        now.wall_ms += PAUSE_US / 1_000;
        let mut turns = 0;
        while turns == 0 || engine.deadline_us() <= now.us {
            engine.on_time(now);
            turns += 1;
            assert!(turns <= TURNS_MAX, "the member never sleeps");
        }
        let sent = engine.take_datagrams();
        let new = || sent.iter().filter(|(_, datagram)| datagram[0] & COPY == 0);
        let addresses: BTreeSet<_> = new().map(|(to, _)| to).collect();
        let further = new().count() - addresses.len();
        assert!(further <= SENT_MAX, "one datagram caused {further} more");
        let bytes_max = PACKET_BYTES_MAX + SEAL_BYTES;
        assert!(sent.iter().all(|(_, datagram)| datagram.len() <= bytes_max));
    }
    let roster = roster.read().expect("nothing panicked while it held this lock");
    assert!(roster.members().count() <= 1 + bytes.len() / MEMBER_BYTES_MIN);
}

#[cfg(test)]
#[path = "../../fuzz/replay.rs"]
mod replay;

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_finds_nothing() {
        super::replay::replay("datagrams", super::datagrams);
    }
}
