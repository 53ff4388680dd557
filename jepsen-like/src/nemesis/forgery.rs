//! Forges datagrams, from random bytes or from recorded ones.

use std::net::SocketAddrV4;

use crate::network::Datagram;
use jepsen_like::random::SeededRng;

/// The longest that is made: one that needs no fragments on any path.
const LENGTH_MAX: u64 = 1400;

/// The kinds of forged datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ForgeryKind {
    /// Random bytes.
    Garbage,
    /// A recorded one, cut short.
    Truncated,
    /// A recorded one, with one bit changed.
    Flipped,
    /// A recorded one, sent to the same receiver again.
    Replayed,
    /// A recorded one, sent to another receiver.
    Redirected,
    /// One that a node encrypted with the wrong key.
    WrongKey,
}

impl ForgeryKind {
    pub(crate) const ALL: [Self; 6] = [
        Self::Garbage,
        Self::Truncated,
        Self::Flipped,
        Self::Replayed,
        Self::Redirected,
        Self::WrongKey,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Garbage => "garbage",
            Self::Truncated => "truncated",
            Self::Flipped => "a bit changed",
            Self::Replayed => "replayed",
            Self::Redirected => "replayed to another",
            Self::WrongKey => "wrong key",
        }
    }
}

/// The recorded datagrams for forgeries to one node.
#[derive(Debug, Clone)]
pub(super) struct CapturedDatagrams {
    /// The node.
    pub(super) to: SocketAddrV4,
    /// The other members: a forgery names one as its sender.
    pub(super) others: Vec<SocketAddrV4>,
    /// Those sent to this node.
    pub(super) own: Vec<Datagram>,
    /// Those sent to other nodes.
    pub(super) of_others: Vec<Datagram>,
    /// Those that the node with the wrong key encrypted.
    pub(super) strange: Vec<Datagram>,
}

impl CapturedDatagrams {
    /// Makes a datagram of this kind; `None` without a suitable recorded one.
    pub(super) fn forge(&self, kind: ForgeryKind, random: &mut SeededRng) -> Option<Datagram> {
        let heard = match kind {
            ForgeryKind::Garbage => {
                let from = *one_of(&self.others, random)?;
                return Some(Datagram { from, to: self.to, payload: garbage(random) });
            }
            ForgeryKind::Truncated | ForgeryKind::Flipped | ForgeryKind::Replayed => &self.own,
            ForgeryKind::Redirected => &self.of_others,
            ForgeryKind::WrongKey => &self.strange,
        };
        let mut forged = Datagram { to: self.to, ..one_of(heard, random)?.clone() };
        match kind {
            ForgeryKind::Truncated => {
                let length = index(forged.payload.len(), random)?;
                forged.payload.truncate(length);
            }
            ForgeryKind::Flipped => {
                let at = index(forged.payload.len(), random)?;
                forged.payload[at] ^= 1 << random.below(8);
            }
            ForgeryKind::WrongKey => forged.from = *one_of(&self.others, random)?,
            ForgeryKind::Garbage | ForgeryKind::Replayed | ForgeryKind::Redirected => {}
        }
        Some(forged)
    }
}

fn garbage(random: &mut SeededRng) -> Vec<u8> {
    let length = usize::try_from(random.below(LENGTH_MAX + 1)).expect("it is short");
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend(random.next().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

fn one_of<'a, T>(choices: &'a [T], random: &mut SeededRng) -> Option<&'a T> {
    (!choices.is_empty()).then(|| random.one_of(choices))
}

fn index(length: usize, random: &mut SeededRng) -> Option<usize> {
    let length = u64::try_from(length).ok().filter(|length| *length > 0)?;
    usize::try_from(random.below(length)).ok()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const fn at(number: u8) -> SocketAddrV4 {
        SocketAddrV4::new(Ipv4Addr::new(10, 77, number, 1), 8771)
    }

    fn heard(from: u8, to: u8, payload: &[u8]) -> Datagram {
        Datagram { from: at(from), to: at(to), payload: payload.to_vec() }
    }

    fn material() -> CapturedDatagrams {
        CapturedDatagrams {
            to: at(1),
            others: vec![at(2), at(3)],
            own: vec![heard(2, 1, b"for one")],
            of_others: vec![heard(2, 3, b"for three")],
            strange: vec![heard(200, 3, b"strange")],
        }
    }

    #[test]
    fn every_kind_goes_to_the_node_in_the_name_of_another_member() {
        let mut random = SeededRng::of(7);
        for kind in ForgeryKind::ALL {
            let forged = material().forge(kind, &mut random).unwrap();
            assert_eq!(forged.to, at(1), "{kind:?}");
            assert!(material().others.contains(&forged.from), "{kind:?}");
        }
    }

    #[test]
    fn what_was_heard_is_cut_changed_or_sent_as_it_was() {
        let mut random = SeededRng::of(7);
        let mut forge = |kind| material().forge(kind, &mut random).unwrap().payload;
        for _ in 0..100 {
            assert!(forge(ForgeryKind::Truncated).len() < b"for one".len());
            let flipped = forge(ForgeryKind::Flipped);
            let bits = flipped.iter().zip(b"for one").map(|(a, b)| (a ^ b).count_ones());
            assert_eq!(bits.sum::<u32>(), 1);
            assert!(forge(ForgeryKind::Garbage).len() <= 1400);
        }
        assert_eq!(forge(ForgeryKind::Replayed), b"for one");
        assert_eq!(forge(ForgeryKind::Redirected), b"for three");
        assert_eq!(forge(ForgeryKind::WrongKey), b"strange");
    }

    #[test]
    fn of_nothing_that_was_heard_nothing_is_made() {
        let deaf =
            CapturedDatagrams { own: vec![], of_others: vec![], strange: vec![], ..material() };
        let mut random = SeededRng::of(7);
        let made: Vec<_> = ForgeryKind::ALL
            .iter()
            .filter(|kind| deaf.forge(**kind, &mut random).is_some())
            .collect();
        assert_eq!(made, [&ForgeryKind::Garbage]);
    }
}
