//! Stores ULIDs and UUIDs as a tag and their 128 bits. Other ids stay text; they are ASCII, so none begins with a tag.

use crate::JobId;

const FIRST_TAG: u8 = 0x80;
const HEX: &[u8] = b"0123456789abcdef";

static FORMATS: [Format; 3] = [
    Format::new(b"##########################", b"0123456789ABCDEFGHJKMNPQRSTVWXYZ"),
    Format::new(b"########-####-####-####-############", HEX),
    Format::new(b"################################", HEX),
];

/// A way to write 128 bits.
struct Format {
    /// Has `#` for each digit.
    pattern: &'static [u8],
    digits: &'static [u8],
    /// The value of each character that is a digit.
    values: [Option<u8>; 128],
}

impl Format {
    const fn new(pattern: &'static [u8], digits: &'static [u8]) -> Self {
        let (mut values, mut value) = ([None; _], 0);
        while (value as usize) < digits.len() {
            values[digits[value as usize] as usize] = Some(value);
            value += 1;
        }
        Self { pattern, digits, values }
    }

    fn parse(&self, text: &[u8]) -> Option<u128> {
        if text.len() != self.pattern.len() {
            return None;
        }
        text.iter().zip(self.pattern).try_fold(0_u128, |number, (byte, expected)| {
            if *expected != b'#' {
                return (byte == expected).then_some(number);
            }
            let value = (*self.values.get(usize::from(*byte))?)?;
            Some(number.checked_mul(self.digits.len() as u128)? | u128::from(value))
        })
    }

    fn write(&self, mut number: u128) -> Option<JobId> {
        let text = &mut [0; 36][..self.pattern.len()];
        text.copy_from_slice(self.pattern);
        for byte in text.iter_mut().rev().filter(|byte| **byte == b'#') {
            *byte = self.digits[usize::from(number.to_le_bytes()[0]) & (self.digits.len() - 1)];
            number >>= self.digits.len().trailing_zeros();
        }
        id_of(text)
    }
}

/// Appends an id, and returns how many bytes it took.
pub(super) fn put(bytes: &mut Vec<u8>, id: &JobId) -> usize {
    let (start, text) = (bytes.len(), id.as_str().as_bytes());
    match FORMATS.iter().zip(FIRST_TAG..).find_map(|(format, tag)| Some((tag, format.parse(text)?)))
    {
        Some((tag, number)) => bytes.extend([tag].into_iter().chain(number.to_le_bytes())),
        None => bytes.extend(text),
    }
    bytes.len() - start
}

/// Reads what [`put`] appended.
pub(super) fn unpack(packed: &[u8]) -> Option<JobId> {
    let (tag, number) = packed.split_first()?;
    let Some(format) = tag.checked_sub(FIRST_TAG) else { return id_of(packed) };
    FORMATS.get(usize::from(format))?.write(u128::from_le_bytes(number.try_into().ok()?))
}

fn id_of(text: &[u8]) -> Option<JobId> {
    Some(JobId(std::str::from_utf8(text).ok()?.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ids_that_come_back_exactly_are_packed() {
        for (id, len) in [
            ("01JGZ3K8V9QWERTYXMNPHD2456", 17),
            ("7ZZZZZZZZZZZZZZZZZZZZZZZZZ", 17),
            ("80000000000000000000000000", 26),
            ("01jgz3k8v9qwertyxmnphd2456", 26),
            ("01JGZ3K8V9QWERTYXMNPHD245I", 26),
            ("f81d4fae-7dec-11d0-a765-00a0c91e6bf6", 17),
            ("F81D4FAE-7DEC-11D0-A765-00A0C91E6BF6", 36),
            ("f81d4fae_7dec-11d0-a765-00a0c91e6bf6", 36),
            ("000d4fae7dec11d0a76500a0c91e6bf6", 17),
            ("invoice-000001041", 17),
        ] {
            let (id, mut bytes) = (JobId::parse(id).unwrap(), Vec::new());
            assert_eq!(put(&mut bytes, &id), len, "{id}");
            assert_eq!(unpack(&bytes), Some(id));
        }
    }
}
