//! An IPv4 packet as a packet socket gives it, made fit to be sent on.
//!
//! On a virtual link, the sender leaves some work to a network card that doesn't exist. The checksum of TCP and UDP
//! covers only the pseudo header, and one packet may have up to 64 KiB of a TCP stream. Raw sockets do neither, so this
//! file computes the checksum and splits the packet.

use std::net::Ipv4Addr;

use super::rules::Protocol;

/// The longest packet that a leg takes.
const MTU: usize = 1500;
/// An IPv4 header without options.
const IP_BYTES: usize = 20;
/// The offset of the checksum in a TCP header, and in a UDP header.
const CHECKSUM_AT: [usize; 2] = [16, 6];
/// Flags of TCP that only the last piece of a packet keeps: FIN and PSH.
const LAST_FLAGS: u8 = 0x01 | 0x08;

/// One packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) from: Ipv4Addr,
    pub(super) to: Ipv4Addr,
    /// `None`: neither TCP nor UDP.
    pub(super) protocol: Option<Protocol>,
    /// All of it, from the first byte of its IPv4 header.
    pub(super) bytes: Vec<u8>,
}

impl Packet {
    /// Reads a packet; `None` if it isn't a complete IPv4 packet.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let header = usize::from(*bytes.first()? & 0x0f) * 4;
        if bytes[0] >> 4 != 4 || header < IP_BYTES || bytes.len() < header {
            return None;
        }
        let address =
            |at: usize| Ipv4Addr::new(bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]);
        let protocol = match bytes[9] {
            6 if bytes.len() >= header + 20 => Some(Protocol::Tcp),
            17 if bytes.len() >= header + 8 => Some(Protocol::Udp),
            _ => None,
        };
        Some(Self { from: address(12), to: address(16), protocol, bytes: bytes.to_vec() })
    }

    /// The packets that a network card would have made of it.
    pub(super) fn finished(self) -> Vec<Self> {
        let is_fragment = u16::from_be_bytes([self.bytes[6], self.bytes[7]]) & 0x3fff != 0;
        let mut pieces = match self.protocol {
            // The sender summed up a fragmented packet before it was cut.
            _ if is_fragment => return vec![self],
            None => return vec![self],
            Some(Protocol::Tcp) if self.bytes.len() > MTU => self.cut(),
            Some(_) => vec![self],
        };
        for piece in &mut pieces {
            piece.sum_up();
        }
        pieces
    }

    /// The end of the IPv4 header.
    pub(super) fn body_at(&self) -> usize {
        usize::from(self.bytes[0] & 0x0f) * 4
    }

    /// A long piece of a TCP stream as several packets that a leg takes.
    fn cut(self) -> Vec<Self> {
        let body = self.body_at();
        let data = body + usize::from(self.bytes[body + 12] >> 4) * 4;
        let sequence = u32::from_be_bytes(
            self.bytes[body + 4..body + 8].try_into().expect("a sequence number has four bytes"),
        );
        let identification = u16::from_be_bytes([self.bytes[4], self.bytes[5]]);
        let (headers, stream) = self.bytes.split_at(data.min(self.bytes.len()));
        let chunks = stream.chunks(MTU - headers.len());
        let last = chunks.len().saturating_sub(1);
        let piece = |(number, chunk): (usize, &[u8])| {
            let mut bytes = [headers, chunk].concat();
            let at =
                u32::try_from(number * (MTU - headers.len())).expect("a packet is below 64 KiB");
            bytes[body + 4..body + 8].copy_from_slice(&sequence.wrapping_add(at).to_be_bytes());
            let number = u16::try_from(number).expect("a packet is below 64 KiB");
            bytes[4..6].copy_from_slice(&identification.wrapping_add(number).to_be_bytes());
            let length = u16::try_from(bytes.len()).expect("it is as long as a leg takes");
            bytes[2..4].copy_from_slice(&length.to_be_bytes());
            if usize::from(number) != last {
                bytes[body + 13] &= !LAST_FLAGS;
            }
            Self { bytes, ..self }
        };
        chunks.enumerate().map(piece).collect()
    }

    /// Writes the checksum of TCP or UDP.
    fn sum_up(&mut self) {
        let body = self.body_at();
        let (number, at) = match self.protocol {
            Some(Protocol::Tcp) => (6, body + CHECKSUM_AT[0]),
            Some(Protocol::Udp) => (17, body + CHECKSUM_AT[1]),
            None => return,
        };
        // UDP may go without one (RFC 768).
        if number == 17 && self.bytes[at..at + 2] == [0, 0] {
            return;
        }
        self.bytes[at..at + 2].fill(0);
        let length = u32::try_from(self.bytes.len() - body).expect("a packet is below 64 KiB");
        let sum = checksum(&self.bytes[12..20], &self.bytes[body..], number + length);
        self.bytes[at..at + 2].copy_from_slice(&sum.to_be_bytes());
    }
}

/// The checksum of RFC 1071 over the two addresses, the body, and the rest of the pseudo header. It is never 0, because
/// that means no checksum.
fn checksum(addresses: &[u8], body: &[u8], rest: u32) -> u16 {
    let words = |bytes: &[u8]| -> u32 {
        let word =
            |pair: &[u8]| u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |low| u32::from(*low));
        bytes.chunks(2).map(word).sum()
    };
    let mut sum = words(addresses) + words(body) + rest;
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    match !u16::try_from(sum).expect("it was folded") {
        0 => 0xffff,
        sum => sum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A packet of TCP with options in its header and this much of the stream, as a sender leaves it.
    fn tcp(stream: &[u8]) -> Packet {
        let mut bytes =
            vec![0x45, 0, 0, 0, 0xff, 0xff, 0x40, 0, 64, 6, 0, 0, 10, 77, 1, 1, 10, 77, 2, 1];
        bytes.extend([0x22, 0x43, 0x9c, 0x40]);
        bytes.extend(u32::MAX.to_be_bytes());
        // Acknowledged, a header of 32 bytes, ACK PSH FIN, a window, half a checksum, nothing urgent.
        bytes.extend([0, 0, 0, 7, 0x80, 0x19, 1, 0, 0xab, 0xcd, 0, 0]);
        bytes.extend([1; 12]);
        bytes.extend(stream);
        Packet::parse(&bytes).unwrap()
    }

    /// RFC 1071: what is summed up with its checksum comes to all ones.
    fn is_summed_up(packet: &Packet) -> bool {
        let body = &packet.bytes[packet.body_at()..];
        let pseudo = [
            &packet.bytes[12..20],
            &[0, packet.bytes[9]],
            &u16::try_from(body.len()).unwrap().to_be_bytes(),
        ];
        let all = [&pseudo.concat(), body].concat();
        let word = |pair: &[u8]| u64::from(pair[0]) * 256 + u64::from(*pair.get(1).unwrap_or(&0));
        all.chunks(2).map(word).sum::<u64>() % 0xffff == 0
    }

    #[test]
    fn a_long_packet_goes_on_as_the_same_stream_in_pieces_that_a_leg_takes() {
        let stream: Vec<u8> = (0..10_001_u32).map(|number| (number % 251) as u8).collect();
        let pieces = tcp(&stream).finished();
        let mut joined = Vec::<u8>::new();
        for piece in &pieces {
            assert!(piece.bytes.len() <= MTU && is_summed_up(piece));
            let sequence = u32::from_be_bytes(piece.bytes[24..28].try_into().unwrap());
            assert_eq!(sequence, u32::MAX.wrapping_add(u32::try_from(joined.len()).unwrap()));
            assert_eq!(piece.bytes[2..4], u16::try_from(piece.bytes.len()).unwrap().to_be_bytes());
            joined.extend(&piece.bytes[52..]);
        }
        assert_eq!(joined, stream);
        let flags: Vec<u8> = pieces.iter().map(|piece| piece.bytes[33]).collect();
        assert_eq!(flags, [0x10, 0x10, 0x10, 0x10, 0x10, 0x10, 0x19]);
    }

    #[test]
    fn an_acknowledgement_without_data_goes_on_whole() {
        let [piece] = &tcp(&[]).finished()[..] else { panic!("it is one") };
        assert!(is_summed_up(piece) && piece.bytes.len() == 52);
    }

    #[test]
    fn what_is_no_packet_is_none() {
        let whole = tcp(&[]).bytes;
        assert_eq!(Packet::parse(&whole[..19]), None);
        assert_eq!(Packet::parse(&[]), None);
        // A header of TCP that is cut short is nothing to be cut or summed up.
        assert_eq!(Packet::parse(&whole[..30]).unwrap().protocol, None);
    }
}
