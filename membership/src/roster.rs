//! The members that this one knows, by name, and the events about them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{Event, Identity, Member, MemberState, metadata::MetadataRecord};

/// The most members that are remembered while down. Beyond that, the one that has been down longest is
/// forgotten.
const DOWN_MAX: usize = 1024;

/// The members by name, including this one, and the events that weren't taken yet.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    members: BTreeMap<Arc<str>, Member>,
    events: Vec<Event>,
}

impl Roster {
    pub(crate) fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.members.get(name)
    }

    /// Removes and returns the events since the last call, oldest first.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Records that an incarnation is up: a new member, or a later incarnation of a known one. An earlier incarnation
    /// is ignored while a later incarnation under the same name is up.
    pub(crate) fn on_up(&mut self, identity: &Identity, metadata: Option<Bytes>, wall_ms: u64) {
        let known = self.members.get(identity.name());
        let is_known = known.is_some();
        if known.is_some_and(|known| !is_superseded(known, identity)) {
            return;
        }
        let member = Member {
            identity: identity.clone(),
            state: MemberState::Alive,
            since_ms: wall_ms,
            rtt_us: None,
            metadata,
        };
        self.members.insert(identity.shared_name(), member.clone());
        self.events.push(if is_known { Event::Rejoined(member) } else { Event::Up(member) });
    }

    /// Marks exactly this incarnation as down.
    pub(crate) fn on_down(&mut self, identity: &Identity, wall_ms: u64) {
        let Some(member) = self.living(identity) else { return };
        member.state = MemberState::Down;
        member.since_ms = wall_ms;
        let event = Event::Down(member.clone());
        self.events.push(event);
        self.forget_all_but(DOWN_MAX);
    }

    /// Records that a probe of this incarnation failed. Returns `true` if that made an alive member suspect.
    pub(crate) fn on_probe_failed(&mut self, identity: &Identity, wall_ms: u64) -> bool {
        let alive = |member: &&mut Member| member.state == MemberState::Alive;
        let Some(member) = self.living(identity).filter(alive) else { return false };
        member.state = MemberState::Suspect;
        member.since_ms = wall_ms;
        let event = Event::Suspect(member.clone());
        self.events.push(event);
        true
    }

    /// Reports that some member suspects this incarnation.
    pub(crate) fn on_suspected(&mut self, identity: &Identity) {
        let Some(member) = self.living(identity) else { return };
        let event = Event::Doubted(member.clone());
        self.events.push(event);
    }

    /// Marks this incarnation as alive again if it was suspected.
    pub(crate) fn on_refuted(&mut self, identity: &Identity, wall_ms: u64) {
        let Some(member) = self.living(identity) else { return };
        if member.state == MemberState::Suspect {
            member.state = MemberState::Alive;
            member.since_ms = wall_ms;
            let event = Event::Refuted(member.clone());
            self.events.push(event);
        }
    }

    /// Stores metadata that an incarnation published. Metadata of an incarnation that isn't the shown one is ignored.
    /// An incarnation that is down keeps the metadata that it had: when it comes back, it may publish before it
    /// starts its new incarnation, and that would be mistaken for part of the old one.
    pub(crate) fn on_metadata(&mut self, record: &MetadataRecord) {
        let Some(member) = self.members.get_mut(&record.name) else { return };
        let is_its = member.identity.incarnation() == record.version.incarnation;
        let is_over = member.state == MemberState::Down && member.metadata.is_some();
        if is_its && !is_over && member.metadata.as_ref() != Some(&record.bytes) {
            member.metadata = Some(record.bytes.clone());
            let event = Event::Metadata(member.clone());
            self.events.push(event);
        }
    }

    /// Adds the round-trip time of an answered probe to the average, smoothed as in RFC 6298 §2.
    pub(crate) fn on_response(&mut self, identity: &Identity, sample_us: u64) {
        let Some(member) = self.living(identity) else { return };
        let smoothed = member.rtt_us.map_or(sample_us, |rtt_us| (7 * rtt_us + sample_us) / 8);
        member.rtt_us = Some(smoothed);
    }

    /// Removes this incarnation after foca has forgotten it.
    pub(crate) fn on_forgotten(&mut self, identity: &Identity) {
        let is_it =
            |member: &Member| member.identity == *identity && member.state == MemberState::Down;
        if self.members.get(identity.name()).is_some_and(is_it) {
            self.members.remove(identity.name());
        }
    }

    /// Removes all members, without an event.
    pub(crate) fn forget_all(&mut self) {
        self.members.clear();
    }

    fn living(&mut self, identity: &Identity) -> Option<&mut Member> {
        let member = self.members.get_mut(identity.name())?;
        (member.identity == *identity && member.state != MemberState::Down).then_some(member)
    }

    fn forget_all_but(&mut self, count: usize) {
        let down = || self.members.values().filter(|member| member.state == MemberState::Down);
        if down().count() > count {
            let oldest = down().min_by_key(|member| member.since_ms);
            if let Some(name) = oldest.map(|member| member.identity.shared_name()) {
                self.members.remove(&name);
            }
        }
    }
}

/// Returns whether a newly seen incarnation replaces the known one of the same name.
fn is_superseded(known: &Member, seen: &Identity) -> bool {
    known.state == MemberState::Down || seen.incarnation() > known.identity.incarnation()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::MetadataVersion;

    fn record(of: &Identity, bytes: &'static [u8]) -> MetadataRecord {
        let version =
            MetadataVersion { incarnation: of.incarnation(), ..MetadataVersion::default() };
        MetadataRecord { name: of.shared_name(), version, bytes: Bytes::from_static(bytes) }
    }

    fn metadata(roster: &Roster) -> Option<&[u8]> {
        roster.member("w").unwrap().metadata.as_deref()
    }

    #[test]
    fn a_down_member_keeps_its_metadata_which_may_arrive_late() {
        let address = "127.0.0.1:1".parse().unwrap();
        let life = Identity::new("w", address, 1).unwrap();
        let mut roster = Roster::default();
        roster.on_up(&life, None, 10);
        roster.on_down(&life, 20);
        roster.on_metadata(&record(&life, b"session 1"));
        assert_eq!(metadata(&roster), Some(&b"session 1"[..]), "it had not come before");
        roster.on_metadata(&record(&life, b"session 2"));
        assert_eq!(metadata(&roster), Some(&b"session 1"[..]));
        let next = Identity::new("w", address, 2).unwrap();
        roster.on_up(&next, None, 30);
        roster.on_metadata(&record(&next, b"session 2"));
        assert_eq!(metadata(&roster), Some(&b"session 2"[..]));
    }
}
