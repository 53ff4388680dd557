//! A second state machine besides the queue: a single register. It shows that `raft` doesn't depend
//! on jobs.

use std::io;

use bytes::Bytes;
use raft::{LogIndex, MachineError, StateMachine};

/// A value, and the number of writes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Register {
    pub(crate) value: Bytes,
    pub(crate) writes: u64,
    /// A hash over all writes, so that equal registers have equal histories.
    pub(crate) chain: u64,
}

/// The outcome of a write. It is deliberately not serialisable.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WriteOutcome {
    pub(crate) index: LogIndex,
    pub(crate) writes: u64,
}

/// An entry that no version of the register understands.
pub(crate) const POISON: &[u8] = b"\xffpoison";

/// A value that no register can read from a snapshot.
pub(crate) const UNREADABLE: &str = "unreadable";
/// A snapshot with this value is only read while nobody holds [`SLOW_GATE`].
pub(crate) const SLOW: &str = "slow to read";
pub(crate) static SLOW_GATE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// An entry that makes the register panic.
pub(crate) const BOMB: &[u8] = b"\xffbomb";

impl StateMachine for Register {
    const VERSION: u32 = 1;

    type Entry = (LogIndex, Bytes);
    type Outcome = WriteOutcome;
    type Image = Self;

    fn decode(index: LogIndex, entry: &Bytes) -> Result<(LogIndex, Bytes), MachineError> {
        if entry == POISON {
            return Err(MachineError("poison".to_owned()));
        }
        Ok((index, entry.clone()))
    }

    fn apply(&mut self, (index, entry): (LogIndex, Bytes)) -> WriteOutcome {
        assert_ne!(entry, BOMB, "a test that says so");
        self.writes += 1;
        let sum = entry.iter().fold(index, |sum, byte| sum.wrapping_mul(31) + u64::from(*byte));
        self.chain = self.chain.wrapping_mul(0x0100_0000_01b3) ^ sum;
        self.value = entry;
        WriteOutcome { index, writes: self.writes }
    }

    fn freeze(&self) -> Self {
        self.clone()
    }

    fn write(image: &mut Self, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&image.writes.to_le_bytes())?;
        out.write_all(&image.chain.to_le_bytes())?;
        out.write_all(&image.value)
    }

    fn placeholder(&self) -> Self {
        Self::default()
    }

    fn restore(&self, source: &mut dyn io::Read) -> Result<Self, MachineError> {
        let mut bytes = Vec::new();
        source.read_to_end(&mut bytes).map_err(|error| MachineError(error.to_string()))?;
        let (writes, rest) = split(&bytes)?;
        let (chain, value) = split(rest)?;
        if value == UNREADABLE.as_bytes() {
            return Err(MachineError("unreadable".to_owned()));
        }
        if value == SLOW.as_bytes() {
            drop(SLOW_GATE.blocking_lock());
        }
        Ok(Self { value: Bytes::copy_from_slice(value), writes, chain })
    }
}

fn split(bytes: &[u8]) -> Result<(u64, &[u8]), MachineError> {
    let (number, rest) =
        bytes.split_first_chunk().ok_or_else(|| MachineError("too short".to_owned()))?;
    Ok((u64::from_le_bytes(*number), rest))
}
