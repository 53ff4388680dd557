//! The envelope of a gossip datagram: a seal, or only a checksum of the cluster's name.
//!
//! ```text
//! sealed   1 │ key id u8 │ stream 16 │ number u64 │ ciphertext of: sent_ms u64, gossip │ tag 16
//! plain    2 │ cluster u64 │ stream 16 │ number u64 │ gossip
//! ```
//!
//! Integers are big-endian. The seal is XChaCha20-Poly1305; its nonce is the stream and the number, so it never
//! repeats as long as no two incarnations share a stream. The associated data is the version, the key id and the name
//! of the cluster. Both kinds are dropped if their stream and number were seen before. Copies have 128 added to their
//! first byte. That bit isn't sealed, and only affects which counter a dropped datagram goes to.
//!
//! The highest 24 bits of the number are the mark of the sender's cluster (`cluster_filter.rs`), or 0. The others count the
//! datagrams. Releases that know no marks only see the number jump ahead once.

use std::num::NonZeroU64;

use chacha20poly1305::{KeyInit, Tag, XChaCha20Poly1305, XNonce, aead::AeadInOut};
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Identity, Keyring,
    cluster_filter::{ClusterFilter, MARK_BITS},
    replay::{ReplayWindow, SKEW_MS_MAX, SenderSessionId},
};

/// The number of bytes that a seal adds to a datagram.
pub(crate) const SEAL_BYTES: usize = 2 + NONCE_BYTES + SENT_BYTES + TAG_BYTES;

const SEALED: u8 = 1;
const PLAIN: u8 = 2;
/// The bit that marks a copy.
pub(crate) const COPY: u8 = 128;
const NONCE_BYTES: usize = 24;
const SENT_BYTES: usize = 8;
const TAG_BYTES: usize = 16;
/// The bits of a number that count datagrams: enough for 1000 per second for 34 years.
const COUNT_BITS: u32 = u64::BITS - MARK_BITS;

/// Seals one member's outgoing datagrams and opens incoming ones.
pub(crate) struct DatagramSealer {
    kind: ProtectionMode,
    stream: SenderSessionId,
    /// The number of the last outgoing datagram.
    number: u64,
    window: ReplayWindow,
    cluster_filter: ClusterFilter,
}

enum ProtectionMode {
    /// Sealed with the first key; opened with any of them.
    Sealed(Vec<SealingKey>),
    /// The checksum of the cluster's name.
    Plain(u64),
}

impl ProtectionMode {
    fn new(cluster: &str, keyring: Option<&Keyring>) -> Self {
        match keyring {
            Some(keyring) => {
                let sealing = |key| SealingKey::new(key, cluster);
                Self::Sealed(keyring.keys().iter().map(sealing).collect())
            }
            None => Self::Plain(checksum(cluster)),
        }
    }
}

struct SealingKey {
    cipher: XChaCha20Poly1305,
    id: u8,
    associated: Vec<u8>,
}

/// The reason why a datagram was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DropReason {
    /// The datagram is too short, or has an unknown kind or version.
    Malformed,
    /// No key opens it, or it belongs to another cluster.
    Unopened,
    /// The datagram has the mark of another cluster with the same name and keys.
    Foreign,
    /// The datagram was sent too long ago, or by a clock that is too far ahead.
    Stale,
    /// The datagram was seen before.
    Replayed,
    /// The datagram was seen before, and is marked as a copy.
    Copy,
}

/// Makes a copy of a datagram for sending it again.
pub(crate) fn copy(datagram: &[u8]) -> Vec<u8> {
    let mut copy = datagram.to_vec();
    copy[0] |= COPY;
    copy
}

impl DatagramSealer {
    /// Creates the envelope for one incarnation. `seed` and the identity determine the stream: members that differ in
    /// any of these use different nonces.
    pub(crate) fn new(
        cluster: &str,
        keyring: Option<&Keyring>,
        identity: &Identity,
        seed: u64,
    ) -> Self {
        let kind = ProtectionMode::new(cluster, keyring);
        let (window, cluster_filter) = (ReplayWindow::default(), ClusterFilter::default());
        Self { kind, stream: stream(identity, seed), number: 0, window, cluster_filter }
    }

    /// Marks all further datagrams as those of this cluster, unless they have a mark already.
    pub(crate) fn belong_to(&mut self, cluster_id: NonZeroU64) {
        if !matches!(self.cluster_filter, ClusterFilter::Belongs { .. }) {
            let mark = ClusterFilter::mark_of(cluster_id);
            self.cluster_filter = ClusterFilter::Belongs { mark };
            self.number |= mark << COUNT_BITS;
        }
    }

    /// Returns the mark of the cluster whose datagrams are accepted now, if there is one.
    pub(crate) fn mark(&self) -> Option<u64> {
        match self.cluster_filter {
            ClusterFilter::Unknown => None,
            ClusterFilter::Follows { mark, .. } | ClusterFilter::Belongs { mark } => Some(mark),
        }
    }

    /// Uses other keys from now on. The nonces go on, so none is ever used twice.
    pub(crate) fn rekey(&mut self, cluster: &str, keyring: &Keyring) {
        self.kind = ProtectionMode::new(cluster, Some(keyring));
    }

    /// Returns the id of the key that seals. It doesn't reveal the key.
    pub(crate) fn key_id(&self) -> Option<u8> {
        match &self.kind {
            ProtectionMode::Sealed(keys) => keys.first().map(|key| key.id),
            ProtectionMode::Plain(_) => None,
        }
    }

    /// Makes a datagram that contains `gossip`.
    pub(crate) fn close(&mut self, gossip: &[u8], wall_ms: u64) -> Vec<u8> {
        self.number += 1;
        let mut nonce = [0; NONCE_BYTES];
        nonce[..16].copy_from_slice(&self.stream);
        nonce[16..].copy_from_slice(&self.number.to_be_bytes());
        let mut datagram = Vec::with_capacity(SEAL_BYTES + gossip.len());
        match &self.kind {
            ProtectionMode::Sealed(keys) => {
                let key = &keys[0];
                datagram.extend_from_slice(&[SEALED, key.id]);
                datagram.extend_from_slice(&nonce);
                datagram.extend_from_slice(&wall_ms.to_be_bytes());
                datagram.extend_from_slice(gossip);
                let tag = key.seal(&nonce, &mut datagram[2 + NONCE_BYTES..]);
                datagram.extend_from_slice(&tag);
            }
            ProtectionMode::Plain(cluster) => {
                datagram.push(PLAIN);
                datagram.extend_from_slice(&cluster.to_be_bytes());
                datagram.extend_from_slice(&nonce);
                datagram.extend_from_slice(gossip);
            }
        }
        datagram
    }

    /// Returns the gossip in a received datagram, which is deciphered in place.
    pub(crate) fn open<'a>(
        &mut self,
        datagram: &'a mut [u8],
        wall_ms: u64,
    ) -> Result<&'a [u8], DropReason> {
        let Self { kind, window, cluster_filter, .. } = self;
        let (first, rest) = datagram.split_first_mut().ok_or(DropReason::Malformed)?;
        let seen = if *first & COPY == 0 { DropReason::Replayed } else { DropReason::Copy };
        match (kind, *first & !COPY) {
            (ProtectionMode::Sealed(keys), SEALED) => {
                let sealed = SealedDatagram::split(rest).ok_or(DropReason::Malformed)?;
                let (stream, number) = stream_and_number(&sealed.nonce);
                if !window.is_new(&stream, number) {
                    return Err(seen);
                }
                let (sent_ms, gossip) = sealed.open(keys)?;
                if sent_ms.abs_diff(wall_ms) > SKEW_MS_MAX {
                    return Err(DropReason::Stale);
                }
                if !cluster_filter.admits(number >> COUNT_BITS, wall_ms) {
                    return Err(DropReason::Foreign);
                }
                let is_taken = window.remember(&stream, number, sent_ms, wall_ms);
                is_taken.then_some(gossip).ok_or(seen)
            }
            (ProtectionMode::Plain(cluster), PLAIN) => {
                let plain = PlainDatagram::split(rest).ok_or(DropReason::Malformed)?;
                if plain.cluster != *cluster {
                    return Err(DropReason::Unopened);
                }
                let (stream, number) = stream_and_number(&plain.nonce);
                if !cluster_filter.admits(number >> COUNT_BITS, wall_ms) {
                    return Err(DropReason::Foreign);
                }
                let is_taken = window.is_new(&stream, number)
                    && window.remember(&stream, number, wall_ms, wall_ms);
                is_taken.then_some(plain.gossip).ok_or(seen)
            }
            _ => Err(DropReason::Malformed),
        }
    }
}

/// The parts of a plain datagram after its first byte.
struct PlainDatagram<'a> {
    cluster: u64,
    nonce: [u8; NONCE_BYTES],
    gossip: &'a [u8],
}

impl<'a> PlainDatagram<'a> {
    fn split(rest: &'a [u8]) -> Option<Self> {
        let (cluster, rest) = rest.split_first_chunk()?;
        let (nonce, gossip) = rest.split_first_chunk()?;
        Some(Self { cluster: u64::from_be_bytes(*cluster), nonce: *nonce, gossip })
    }
}

/// The parts of a sealed datagram after its first byte.
struct SealedDatagram<'a> {
    key_id: u8,
    nonce: [u8; NONCE_BYTES],
    ciphertext: &'a mut [u8],
    tag: [u8; TAG_BYTES],
}

impl<'a> SealedDatagram<'a> {
    fn split(rest: &'a mut [u8]) -> Option<Self> {
        let (key_id, rest) = rest.split_first_mut()?;
        let (nonce, rest) = rest.split_first_chunk_mut()?;
        let (ciphertext, tag) = rest.split_last_chunk_mut()?;
        let is_whole = ciphertext.len() >= SENT_BYTES;
        is_whole.then_some(Self { key_id: *key_id, nonce: *nonce, ciphertext, tag: *tag })
    }

    /// Returns the send time and the gossip. A key that doesn't fit leaves the ciphertext unchanged.
    fn open(self, keys: &[SealingKey]) -> Result<(u64, &'a [u8]), DropReason> {
        let Self { key_id, nonce, ciphertext, tag } = self;
        let mut fitting = keys.iter().filter(|key| key.id == key_id);
        if !fitting.any(|key| key.unseal(&nonce, ciphertext, &tag)) {
            return Err(DropReason::Unopened);
        }
        let (sent_ms, gossip) =
            ciphertext.split_first_chunk::<SENT_BYTES>().expect("split looked at the length");
        Ok((u64::from_be_bytes(*sent_ms), gossip))
    }
}

impl SealingKey {
    fn new(key: &[u8; 32], cluster: &str) -> Self {
        let cipher = XChaCha20Poly1305::new(key.into());
        let id = key_id(&cipher);
        let associated = [&[SEALED, id], cluster.as_bytes()].concat();
        Self { cipher, id, associated }
    }

    fn seal(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8]) -> Tag {
        self.cipher
            .encrypt_inout_detached(&XNonce::from(*nonce), &self.associated, text.into())
            .expect("a datagram is shorter than the cipher's 256 GiB")
    }

    fn unseal(&self, nonce: &[u8; NONCE_BYTES], text: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        let (nonce, tag) = (XNonce::from(*nonce), Tag::from(*tag));
        self.cipher.decrypt_inout_detached(&nonce, &self.associated, text.into(), &tag).is_ok()
    }
}

/// Returns a byte that distinguishes keys and is the same in every ring: the first byte of the tag of an
/// empty text, under the nonce with the number 0, which no datagram has.
fn key_id(cipher: &XChaCha20Poly1305) -> u8 {
    let tag = cipher
        .encrypt_inout_detached(&XNonce::default(), b"key id", (&mut [][..]).into())
        .expect("nothing is short enough");
    tag[0]
}

/// Derives the stream from the seed, the incarnation and the address. A stream repeats only if all three
/// do.
fn stream(identity: &Identity, seed: u64) -> SenderSessionId {
    let mut whole = [0; 32];
    whole[..8].copy_from_slice(&seed.to_be_bytes());
    whole[8..16].copy_from_slice(&identity.incarnation().to_be_bytes());
    let ip = match identity.address().ip() {
        std::net::IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        std::net::IpAddr::V6(ip) => ip,
    };
    whole[16..].copy_from_slice(&ip.octets());
    for (byte, port) in whole[16..].iter_mut().zip(identity.address().port().to_be_bytes()) {
        *byte ^= port;
    }
    let mut stream = SenderSessionId::default();
    StdRng::from_seed(whole).fill_bytes(&mut stream);
    stream
}

fn stream_and_number(nonce: &[u8; NONCE_BYTES]) -> (SenderSessionId, u64) {
    let (stream, number) = nonce.split_first_chunk::<16>().expect("a nonce has 24 bytes");
    (*stream, u64::from_be_bytes(number.try_into().expect("8 are left")))
}

/// Hashes the cluster's name with 64-bit FNV-1a. It protects against mistakes, not attacks.
fn checksum(cluster: &str) -> u64 {
    cluster.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests;
