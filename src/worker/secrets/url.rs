//! Masks the password of each `scheme://user:password@host` in a stream.

use super::MASK;

/// The most bytes to hold back after the user's name. A cloud's temporary passwords have about 2 KiB.
const HELD_BYTES_MAX: usize = 8 << 10;

/// What the stream has read last.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Position {
    #[default]
    Text,
    Colon,
    Slash,
    /// A user's name, or a host.
    User,
    /// A password, or a port. Only a later `@` tells them apart.
    Password,
}

#[derive(Default)]
pub(super) struct UrlMasker {
    position: Position,
    /// The text since the colon after the user's name.
    held: Vec<u8>,
}

impl UrlMasker {
    /// Takes the next piece. Returns the output that can be shown now.
    pub(super) fn take(&mut self, piece: &[u8], is_end: bool) -> Vec<u8> {
        let mut masked = Vec::with_capacity(piece.len());
        for &byte in piece {
            if self.position == Position::Password {
                if is_in_authority(byte) && self.held.len() < HELD_BYTES_MAX {
                    self.held.push(byte);
                    continue;
                }
                self.release(&mut masked);
            }

            masked.push(byte);
            self.position = match (self.position, byte) {
                (Position::User, b':') => Position::Password,
                (Position::User, _) if is_in_authority(byte) => Position::User,
                (_, b':') => Position::Colon,
                (Position::Colon, b'/') => Position::Slash,
                (Position::Slash, b'/') => Position::User,
                _ => Position::Text,
            };
        }
        if is_end {
            self.release(&mut masked);
        }
        masked
    }

    fn release(&mut self, masked: &mut Vec<u8>) {
        let password_bytes = self.held.iter().rposition(|byte| *byte == b'@').unwrap_or(0);
        if password_bytes > 0 {
            masked.extend_from_slice(MASK);
        }
        masked.extend_from_slice(&self.held[password_bytes..]);

        // In a list such as `redis://a:1,redis://b:2`, the next URL has already begun.
        let ends_with_colon = self.held.last().is_none_or(|byte| *byte == b':');
        self.position = if ends_with_colon { Position::Colon } else { Position::Text };
        self.held.clear();
    }
}

fn is_in_authority(byte: u8) -> bool {
    byte > b' ' && !b"/?#\"'<>".contains(&byte)
}
