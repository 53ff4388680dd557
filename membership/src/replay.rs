//! Remembers which datagrams were received, to drop repeated ones.

use std::collections::BTreeMap;

/// The random id of one incarnation of a sender, chosen when that incarnation starts.
pub(crate) type SenderSessionId = [u8; 16];

/// The largest allowed difference between the sender's clock and this member's, in either direction,
/// ms.
pub const SKEW_MS_MAX: u64 = 30_000;

/// The most senders that are remembered, at about 200 bytes each.
const STREAMS_MAX: usize = 4096;

/// The size of the window in words of 64 datagrams. A datagram that is further behind the latest of its
/// sender is dropped.
const WORDS: usize = 16;

/// The numbers seen from each sender. Senders are forgotten once they have been silent for so long that
/// their datagrams would be stale. Only authenticated datagrams are recorded, so the size is limited by
/// the size of the cluster.
#[derive(Debug, Default)]
pub(crate) struct ReplayWindow {
    streams: BTreeMap<SenderSessionId, SenderWindow>,
}

/// A sliding window over the numbers of one sender (RFC 4303 §3.4.3).
#[derive(Debug)]
struct SenderWindow {
    /// The greatest datagram number seen from this sender.
    latest: u64,
    /// Bit `number % 1024` for the 1024 numbers up to `latest`.
    bits: [u64; WORDS],
    /// When the newest datagram was sent, ms.
    newest_ms: u64,
}

impl ReplayWindow {
    /// Returns whether this datagram wasn't seen before and isn't too old to tell.
    pub(crate) fn is_new(&self, stream: &SenderSessionId, number: u64) -> bool {
        self.streams.get(stream).is_none_or(|seen| seen.is_new(number))
    }

    /// Records an authenticated datagram that is new and not stale. Returns `false` if it was refused
    /// because too many senders are remembered already.
    pub(crate) fn remember(
        &mut self,
        stream: &SenderSessionId,
        number: u64,
        sent_ms: u64,
        now_ms: u64,
    ) -> bool {
        if let Some(seen) = self.streams.get_mut(stream) {
            seen.insert(number);
            seen.newest_ms = seen.newest_ms.max(sent_ms);
            return true;
        }
        self.streams.retain(|_, seen| seen.newest_ms.saturating_add(SKEW_MS_MAX) >= now_ms);
        if self.streams.len() >= STREAMS_MAX {
            return false;
        }
        let mut seen = SenderWindow { latest: number, bits: [0; WORDS], newest_ms: sent_ms };
        seen.insert(number);
        self.streams.insert(*stream, seen);
        true
    }
}

impl SenderWindow {
    fn is_new(&self, number: u64) -> bool {
        if number > self.latest {
            return true;
        }
        let (word, bit) = word_and_bit(number);
        self.latest - number < span() && self.bits[word] & bit == 0
    }

    fn insert(&mut self, number: u64) {
        if number > self.latest {
            // Clear the bits of the numbers that leave the window, because the new numbers reuse them.
            for slid in 1..=(number - self.latest).min(span()) {
                let (word, bit) = word_and_bit(self.latest.wrapping_add(slid));
                self.bits[word] &= !bit;
            }
            if number - self.latest >= span() {
                self.bits = [0; WORDS];
            }
            self.latest = number;
        }
        let (word, bit) = word_and_bit(number);
        self.bits[word] |= bit;
    }
}

fn span() -> u64 {
    64 * WORDS as u64
}

fn word_and_bit(number: u64) -> (usize, u64) {
    let index = usize::try_from(number % span()).expect("below 1024");
    (index / 64, 1 << (index % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: SenderSessionId = [7; 16];

    /// Handles an authenticated datagram as a receiver does, and returns whether it was accepted.
    fn takes(window: &mut ReplayWindow, number: u64) -> bool {
        window.is_new(&SENDER, number) && window.remember(&SENDER, number, 0, 0)
    }

    #[test]
    fn each_number_is_taken_once_in_any_order() {
        let mut window = ReplayWindow::default();
        for number in [1, 2, 5, 3, 4, 1000, 900, 70, 6] {
            assert!(takes(&mut window, number), "{number}");
            assert!(!takes(&mut window, number), "{number} again");
        }
    }

    #[test]
    fn what_is_too_far_behind_to_tell_is_not_taken() {
        let mut window = ReplayWindow::default();
        assert!(takes(&mut window, 5000));
        assert!(takes(&mut window, 5000 - 1023));
        assert!(!takes(&mut window, 5000 - 1024));
    }

    // The window agrees with a model that keeps every number, even after large jumps.
    #[test]
    fn the_window_forgets_nothing_within_its_span() {
        use std::collections::BTreeSet;
        let (mut window, mut model, mut latest, mut chance) =
            (ReplayWindow::default(), BTreeSet::new(), 0u64, 1u64);
        for _ in 0..20_000 {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let jump = [1, 3, 60, 64, 65, 1100][usize::try_from(chance >> 40).unwrap() % 6];
            let back = (chance >> 20) % 1030;
            let number =
                if chance >> 63 == 0 { latest + jump } else { latest.saturating_sub(back) };
            let is_new = model.is_empty()
                || number > latest
                || (latest - number < 1024 && !model.contains(&number));
            assert_eq!(takes(&mut window, number), is_new, "{number} after {latest}");
            model.insert(number);
            latest = latest.max(number);
        }
    }

    #[test]
    fn senders_are_forgotten_when_their_datagrams_are_stale_and_bounded_before() {
        let mut window = ReplayWindow::default();
        for sender in 0..STREAMS_MAX {
            let mut stream = SenderSessionId::default();
            stream[..8].copy_from_slice(&sender.to_be_bytes());
            assert!(window.remember(&stream, 1, 1000, 1000));
        }
        assert!(!window.remember(&SENDER, 1, 31_000, 31_000), "full");
        assert!(window.remember(&SENDER, 1, 31_001, 31_001), "the others are stale now");
        assert_eq!(window.streams.len(), 1);
    }
}
