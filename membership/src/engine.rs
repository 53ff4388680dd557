//! SWIM without a socket or a clock: takes datagrams and times, returns datagrams and a deadline.

use std::{
    net::SocketAddr,
    num::NonZeroU64,
    sync::{Arc, PoisonError, RwLock, RwLockWriteGuard},
    time::Duration,
};

use bytes::{BufMut as _, Bytes};
use foca::{Codec as _, Config, Foca, Header, Message, Runtime as _, State, Timer};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

use crate::{
    Event, Identity, Keyring, Metrics, TimingProfile,
    codec::Codec,
    discovery::MemberDiscoverySchedule,
    effects::{Datagram, Effects, FocaEvent},
    envelope::{self, DatagramSealer, DropReason},
    leave::GracefulLeave,
    metadata::{self, MetadataRecord, MetadataStore, MetadataVersion},
    profile::PACKET_BYTES_MAX,
    requests::MetadataRequestSchedule,
    retransmit::RetransmitQueue,
    roster::Roster,
    seeds::AnnounceSchedule,
};

/// The time between two repeats of a member's own metadata, µs. The repeats reach members that missed every copy.
const REPEAT_EVERY_US: u64 = 10_000_000;

/// If this member has to renew itself twice within this time, µs, the others know a later incarnation of it than its
/// own.
const RENEWAL_WINDOW_US: u64 = 10_000_000;

/// The current time, read from both clocks of the member together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClockReading {
    /// The time since the member was opened, µs. It never goes back.
    pub(crate) us: u64,
    /// The time since the Unix epoch, ms.
    pub(crate) wall_ms: u64,
}

/// The parameters of a new member.
#[derive(Debug)]
pub(crate) struct EngineConfig {
    pub(crate) identity: Identity,
    pub(crate) cluster: String,
    pub(crate) keyring: Option<Keyring>,
    pub(crate) profile: TimingProfile,
    pub(crate) seed: u64,
}

/// The SWIM implementation, foca, with this crate's types.
type Swim = Foca<Identity, Codec, StdRng, MetadataStore>;

/// One member. After each call, the caller must take [`Engine::take_datagrams`] and [`Engine::take_events`], and call
/// [`Engine::on_time`] at [`Engine::deadline_us`].
pub(crate) struct Engine {
    foca: Swim,
    effects: Effects,
    sealer: DatagramSealer,
    roster: Arc<RwLock<Roster>>,
    metadata_store: MetadataStore,
    profile: TimingProfile,
    /// The number of members for which the timers are configured.
    size: usize,
    seeds: AnnounceSchedule,
    discovery: MemberDiscoverySchedule,
    requests: MetadataRequestSchedule,
    rng: StdRng,
    /// Sealed datagrams that the caller has not taken yet.
    datagrams: Vec<(SocketAddr, Bytes)>,
    retransmits: RetransmitQueue,
    /// The last probe that this member sent.
    probe: Option<SentProbe>,
    /// The members that this member's own probes suspect, and when to warn them next, µs.
    suspects: Vec<Identity>,
    warning_due_us: u64,
    /// The members that any member suspects, as last reported.
    suspected: Vec<Identity>,
    /// The number of times that this member has published, and the metadata it published last.
    published: Option<(u64, Bytes)>,
    repeat_due_us: u64,
    /// When this member last had to renew itself, µs, and by how many incarnations.
    renewal: (u64, u64),
    /// When this member last opened a datagram, µs.
    heard_us: u64,
    /// Whether this member has declared a death without hearing from anybody. Then the problem may be its own, so it
    /// spreads nothing until it hears from somebody.
    is_deaf: bool,
    /// When a datagram last came that none of this member's keys opens, µs.
    unopened_us: Option<u64>,
    /// A bit for each of the last probes that found a member alive, set if only other members reached it.
    unanswered: u8,
    /// Set once this member has begun to leave. From then on it only listens for acknowledgements of its leave.
    graceful_leave: Option<GracefulLeave>,
    metrics: Metrics,
}

#[derive(Debug)]
struct SentProbe {
    target: Identity,
    number: u8,
    sent_us: u64,
    is_answered: bool,
}

impl Engine {
    pub(crate) fn new(setup: EngineConfig, roster: Arc<RwLock<Roster>>, now: ClockReading) -> Self {
        let EngineConfig { identity, cluster, keyring, profile, seed } = setup;
        let sealer = DatagramSealer::new(&cluster, keyring.as_ref(), &identity, seed);
        let metadata_store = MetadataStore::default();
        write(&roster).on_up(&identity, None, now.wall_ms);
        Self {
            foca: new_foca(identity, profile.config(1), seed, &metadata_store),
            effects: Effects::new(profile),
            sealer,
            roster,
            metadata_store,
            profile,
            size: 1,
            seeds: AnnounceSchedule::new(profile.timers(), now.us),
            discovery: MemberDiscoverySchedule::new(profile.timers()),
            requests: MetadataRequestSchedule::new(profile.timers()),
            rng: StdRng::seed_from_u64(seed.wrapping_add(1)),
            datagrams: Vec::new(),
            retransmits: RetransmitQueue::new(profile.timers()),
            probe: None,
            suspects: Vec::new(),
            warning_due_us: u64::MAX,
            suspected: Vec::new(),
            published: None,
            repeat_due_us: u64::MAX,
            renewal: (0, 0),
            heard_us: now.us,
            is_deaf: false,
            unopened_us: None,
            unanswered: 0,
            graceful_leave: None,
            metrics: Metrics::default(),
        }
    }

    /// Returns whether this member sees no other member.
    pub(crate) fn is_alone(&self) -> bool {
        self.foca.num_members() == 0
    }

    /// See [`crate::Membership::rekey`].
    pub(crate) fn rekey(&mut self, cluster: &str, keyring: &Keyring) {
        self.sealer.rekey(cluster, keyring);
    }

    /// See [`crate::Membership::belong_to`].
    pub(crate) fn belong_to(&mut self, cluster_id: NonZeroU64, now: ClockReading) {
        let before = self.sealer.mark();
        self.sealer.belong_to(cluster_id);
        self.maybe_change_cluster(before, now);
    }

    /// Forgets all members if this member has turned from the cluster with the mark `before` to another, so that it passes none of
    /// them on.
    fn maybe_change_cluster(&mut self, before: Option<u64>, now: ClockReading) {
        if before.is_none() || before == self.sealer.mark() {
            return;
        }
        self.effects.now_us = now.us;
        self.restart_foca();
        self.suspects.clear();
        write(&self.roster).forget_all();
        self.announce_incarnation(now);
        self.flush_effects(now);
    }

    pub(crate) fn key_id(&self) -> Option<u8> {
        self.sealer.key_id()
    }

    pub(crate) fn metrics(&self) -> Metrics {
        self.metrics
    }

    /// Removes and returns the datagrams to send.
    pub(crate) fn take_datagrams(&mut self) -> Vec<(SocketAddr, Bytes)> {
        std::mem::take(&mut self.datagrams)
    }

    /// Removes and returns the events since the last call, oldest first.
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        write(&self.roster).take_events()
    }

    /// Counts a datagram that the caller passed to the socket.
    pub(crate) fn on_sent(&mut self, is_taken: bool) {
        let count = if is_taken { &mut self.metrics.sent } else { &mut self.metrics.unsent };
        *count += 1;
    }

    /// Returns when `on_time` is due, by `ClockReading::us`. `u64::MAX` means never.
    pub(crate) fn deadline_us(&self) -> u64 {
        if let Some(goodbye) = &self.graceful_leave {
            return goodbye.due_us;
        }
        let timer = self.effects.deadline_us().unwrap_or(u64::MAX);
        let others = [
            self.retransmits.due_us(),
            self.seeds.due_us,
            self.discovery.due_us,
            self.requests.due_us,
            self.repeat_due_us,
            self.warning_due_us,
        ];
        others.into_iter().fold(timer, u64::min)
    }

    /// Sets the addresses to which this member announces itself.
    pub(crate) fn set_seeds(&mut self, addresses: Vec<SocketAddr>, now: ClockReading) {
        self.seeds.replace(addresses, now.us);
    }

    /// Compares this member's address with the addresses to which its own name resolves. If it advertises a different
    /// address, nobody can reach it there, so it continues as a later incarnation at one of the resolved addresses.
    pub(crate) fn check_own_address(&mut self, addresses: &[SocketAddr], now: ClockReading) {
        let me = self.foca.identity();
        let is_of_family = |address: &&SocketAddr| address.is_ipv4() == me.address().is_ipv4();
        if self.graceful_leave.is_some() || addresses.contains(&me.address()) {
            return;
        }
        let Some(address) = addresses.iter().find(is_of_family) else { return };
        let moved = match me.moved_to(*address) {
            Ok(moved) => moved,
            Err(error) => {
                tracing::debug!(%address, %error, "cannot resolve this member's own name");
                return;
            }
        };
        tracing::info!(from = %me.address(), to = %address, "this member's own name now has another address");
        self.effects.now_us = now.us;
        if let Err(error) = self.foca.change_identity(moved, &mut self.effects) {
            tracing::debug!(%error, "cannot renew this member's identity");
        }
        // While nobody could reach this member, it could reach nobody either, so its list of the dead is unreliable.
        self.forget_dead_members();
        self.announce_incarnation(now);
        self.flush_effects(now);
    }

    /// Publishes metadata, replacing the previous metadata.
    pub(crate) fn publish(&mut self, bytes: Bytes, now: ClockReading) {
        self.effects.now_us = now.us;
        let times = self.published.as_ref().map_or(0, |(times, _)| *times);
        self.published = Some((times + 1, bytes));
        self.republish(now);
        self.flush_effects(now);
    }

    /// Handles a received datagram, which is deciphered in place.
    pub(crate) fn on_datagram(&mut self, datagram: &mut [u8], now: ClockReading) {
        self.metrics.received += 1;
        let mark = self.sealer.mark();
        let gossip = match self.sealer.open(datagram, now.wall_ms) {
            Ok(gossip) => gossip,
            Err(refusal) => return self.on_refusal(refusal, now),
        };
        if let Some(goodbye) = &mut self.graceful_leave {
            return goodbye.on_gossip(gossip);
        }
        (self.heard_us, self.is_deaf) = (now.us, false);
        self.maybe_change_cluster(mark, now);
        self.effects.now_us = now.us;
        let is_acknowledged = self.foca.handle_data(gossip, &mut self.effects).is_ok();
        let is_heard = |notice| matches!(notice, &FocaEvent::Heard(_) | &FocaEvent::Answered(..));
        if !is_acknowledged || !self.effects.notices.iter().any(is_heard) {
            self.metrics.dropped_refused += 1;
        }
        self.flush_effects(now);
    }

    /// Runs everything that is due.
    pub(crate) fn on_time(&mut self, now: ClockReading) {
        self.effects.now_us = now.us;
        if self.graceful_leave.is_some() {
            self.announce_leave(now);
            return;
        }
        while let Some(timer) = self.effects.take_due() {
            if let Timer::RemoveDown(forgotten) = &timer {
                write(&self.roster).on_forgotten(forgotten);
                if self
                    .foca
                    .iter_members()
                    .all(|member| member.id().address() != forgotten.address())
                {
                    self.effects.round_trips.forget(forgotten.address());
                }
            }
            if matches!(timer, Timer::ChangeSuspectToDown { .. }) && self.has_old_key(now) {
                let period = Duration::from_millis(self.profile.timers().period_ms);
                self.effects.submit_after(timer, period);
                continue;
            }
            if let Err(error) = self.foca.handle_timer(timer, &mut self.effects) {
                tracing::debug!(%error, "a timer failed");
            }
        }
        self.datagrams.extend(self.retransmits.take_due(now.us));
        self.announce(now);
        self.request_members(now);
        self.request(now);
        self.warn_suspects(now);
        if self.repeat_due_us <= now.us {
            self.republish(now);
        }
        self.flush_effects(now);
    }

    /// Starts a graceful leave, which `on_time` continues. From now on this member handles nothing else.
    pub(crate) fn leave(&mut self, now: ClockReading) {
        let members = self.foca.iter_members().map(|member| member.id().clone());
        self.graceful_leave = Some(GracefulLeave::new(members, self.profile.timers(), now.us));
        self.effects.stop();
        self.announce_leave(now);
    }

    /// Returns whether all members that were notified of the leave have acknowledged it.
    pub(crate) fn has_left(&self) -> bool {
        self.graceful_leave.as_ref().is_some_and(GracefulLeave::is_acknowledged)
    }

    fn announce_leave(&mut self, now: ClockReading) {
        let Some(goodbye) = &mut self.graceful_leave else { return };
        let me = self.foca.identity();
        for to in goodbye.take_due(now.us) {
            let mut gossip = message(me, &to, Message::Gossip);
            gossip.put_u16(1);
            let down = foca::Member::down(me.clone());
            Codec.encode_member(&down, &mut gossip).expect("a member fits behind a header");
            self.datagrams.push((to.address(), self.sealer.close(&gossip, now.wall_ms).into()));
        }
    }

    fn announce(&mut self, now: ClockReading) {
        let me = self.foca.identity().address();
        let foca = &self.foca;
        let is_seen = |seed: SocketAddr| {
            seed == me || foca.iter_members().any(|member| member.id().address() == seed)
        };
        for seed in self.seeds.take_due(now.us, is_seen) {
            let sent = Identity::seed(seed).map(|seed| self.foca.announce(seed, &mut self.effects));
            if !matches!(sent, Ok(Ok(()))) {
                tracing::debug!(%seed, "cannot announce this member there");
            }
        }
    }

    /// Asks a random member for more members. Each response lists only a few, so a newcomer keeps asking until it
    /// learns of nobody new.
    fn request_members(&mut self, now: ClockReading) {
        if now.us < self.discovery.due_us {
            return;
        }
        let count = self.foca.num_members();
        let index = self.rng.random_range(0..count.max(1));
        let member = self.foca.iter_members().nth(index).map(|member| member.id().clone());
        if let Some(member) = member
            && let Err(error) = self.foca.announce(member, &mut self.effects)
        {
            tracing::debug!(%error, "cannot request the list of members");
        }
        self.discovery.on_request_sent(count, now.us);
    }

    /// Tells the members that this member's own probes suspect, so that they refute at once. A rumour may take too long
    /// to reach them, and so may their response (Lifeguard §IV-C).
    fn warn_suspects(&mut self, now: ClockReading) {
        if now.us < self.warning_due_us {
            return;
        }
        let pause_us = 1_000 * self.profile.timers().gossip_ms;
        self.warning_due_us = if self.suspects.is_empty() { u64::MAX } else { now.us + pause_us };
        for suspect in self.suspects.clone() {
            let mut members = self.foca.iter_membership_state();
            let member = members.find(|member| *member.id() == suspect).cloned();
            let Some(member) = member.filter(|member| member.state() == State::Suspect) else {
                continue;
            };
            // The response to a ping carries the incarnation that refutes the suspicion. No current probe has this
            // number.
            let number = self.probe.as_ref().map_or(0, |probe| probe.number.wrapping_add(128));
            let mut gossip = message(self.foca.identity(), &suspect, Message::Ping(number));
            gossip.put_u16(1);
            Codec.encode_member(&member, &mut gossip).expect("a member fits behind a header");
            self.effects.send(&suspect, gossip);
        }
    }

    /// Asks other members for their metadata where this member lacks it.
    fn request(&mut self, now: ClockReading) {
        if now.us < self.requests.due_us {
            return;
        }
        let roster = self.roster.read().unwrap_or_else(PoisonError::into_inner);
        let me = self.foca.identity().clone();
        let lacking = roster.members().filter(|member| {
            let is_there = member.state != crate::MemberState::Down;
            is_there && member.metadata.is_none() && member.identity != me
        });
        let chosen = self.requests.take_due(now.us, lacking.map(|member| &member.identity));
        drop(roster);
        for to in chosen {
            let known = self.metadata_store.edition(to.name());
            self.send_item(&to, &metadata::encode_request(known));
        }
    }

    /// Gives foca this member's own metadata to spread, under its current incarnation.
    fn republish(&mut self, now: ClockReading) {
        self.repeat_due_us = now.us + REPEAT_EVERY_US;
        let Some(item) = self.own_record().map(|record| record.encode()) else {
            self.repeat_due_us = u64::MAX;
            return;
        };
        let spread = self.foca.add_broadcast(&item);
        spread.and_then(|_| self.foca.broadcast(&mut self.effects)).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot publish this member's metadata");
        });
    }

    fn own_record(&self) -> Option<MetadataRecord> {
        let (version, bytes) = self.published.clone()?;
        Some(MetadataRecord::new(self.foca.identity(), version, bytes))
    }

    /// Sends one item of metadata to one member.
    fn send_item(&mut self, to: &Identity, item: &[u8]) {
        let mut gossip = message(self.foca.identity(), to, Message::Broadcast);
        gossip.put_u16(u16::try_from(item.len()).expect("an item fits into a datagram"));
        gossip.put_slice(item);
        self.effects.send(to, gossip);
    }

    /// Handles foca's notices until no more follow, then sends its datagrams.
    fn flush_effects(&mut self, now: ClockReading) {
        while !self.effects.notices.is_empty() {
            for notice in std::mem::take(&mut self.effects.notices) {
                self.on_notice(notice, now);
            }
        }
        self.on_records();
        self.report_suspicions();
        self.seeds.set_alone(self.is_alone(), now.us);
        self.fit_timers();
        for datagram in std::mem::take(&mut self.effects.datagrams) {
            self.send(datagram, now);
        }
    }

    /// Reports each new suspicion, including those of other members, for which foca has no notification.
    fn report_suspicions(&mut self) {
        let suspected = self.foca.iter_members().filter(|member| member.state() == State::Suspect);
        let doubted: Vec<Identity> = suspected.map(|member| member.id().clone()).collect();
        for identity in doubted.iter().filter(|identity| !self.suspected.contains(identity)) {
            write(&self.roster).on_suspected(identity);
        }
        self.suspected = doubted;
    }

    /// Seals and queues a datagram of foca's, except false death notices. foca 2.0.0 sends a death notice at the end of
    /// every suspicion, even of a refuted one (`Timer::ChangeSuspectToDown`), and that would make a living member renew
    /// itself. A deaf member only announces itself, because an announcement carries no rumours.
    fn send(&mut self, datagram: Datagram, now: ClockReading) {
        let Datagram { to, gossip, is_death_notice_of } = datagram;
        let state = is_death_notice_of.and_then(|member| self.state_of(&member));
        let announces = || {
            Codec.decode_header(&gossip[..]).is_ok_and(|header| header.message == Message::Announce)
        };
        if matches!(state, Some(State::Alive | State::Suspect)) || (self.is_deaf && !announces()) {
            return;
        }
        let datagram = self.sealer.close(&gossip, now.wall_ms);
        self.retransmits.add(to, envelope::copy(&datagram).into(), now.us);
        self.datagrams.push((to, datagram.into()));
    }

    fn on_notice(&mut self, notice: FocaEvent, now: ClockReading) {
        match notice {
            FocaEvent::Up(identity) => self.on_up(&identity, now),
            FocaEvent::Down(identity) => self.on_down(&identity, now),
            FocaEvent::Replaced { old, new } => {
                let is_up = self.state_of(&new).is_some_and(|state| state != State::Down);
                if old.name() != new.name() || !is_up {
                    self.on_down(&old, now);
                }
                if is_up {
                    self.on_up(&new, now);
                }
            }
            FocaEvent::Joined => self.discovery.on_joined(now.us),
            FocaEvent::Renewed => self.on_renewed(now),
            FocaEvent::ProbeFailed(identity) => {
                self.metrics.probes_failed += 1;
                if write(&self.roster).on_probe_failed(&identity, now.wall_ms) {
                    self.suspects.push(identity);
                    self.warning_due_us = now.us;
                }
            }
            FocaEvent::Probed(target, number) => {
                let probe = SentProbe { target, number, sent_us: now.us, is_answered: false };
                if let Some(ended) = self.probe.replace(probe) {
                    self.retransmits.on_probe_ended(ended.is_answered);
                    if self.state_of(&ended.target) == Some(State::Alive) {
                        self.unanswered = self.unanswered << 1 | u8::from(!ended.is_answered);
                    }
                }
                for suspect in std::mem::take(&mut self.suspects) {
                    self.check_refutation(suspect, now);
                }
            }
            FocaEvent::Answered(identity, number) => {
                if let Some(probe) = &mut self.probe
                    && (&probe.target, probe.number) == (&identity, number)
                {
                    probe.is_answered = true;
                    write(&self.roster).on_response(&identity, now.us - probe.sent_us);
                }
                self.on_contact(&identity, now);
            }
            FocaEvent::Heard(identity) => self.on_contact(&identity, now),
        }
    }

    fn on_up(&mut self, identity: &Identity, now: ClockReading) {
        let metadata = self.metadata_store.get(identity);
        if metadata.is_none() {
            self.requests.on_missing_metadata(now.us);
        }
        write(&self.roster).on_up(identity, metadata, now.wall_ms);
    }

    /// Marks an incarnation as down. If other incarnations with the same name are alive, the latest of them is shown
    /// instead.
    fn on_down(&mut self, identity: &Identity, now: ClockReading) {
        write(&self.roster).on_down(identity, now.wall_ms);
        let stretch = self.effects.round_trips.timeout_factor(identity.address());
        self.is_deaf |=
            now.us - self.heard_us >= 1_000 * self.profile.timers().suspicion_ms * stretch;
        let living = self.foca.iter_members().map(foca::Member::id);
        let namesakes = living.chain([self.foca.identity()]);
        let namesakes = namesakes.filter(|other| other.name() == identity.name());
        let latest = namesakes.max_by_key(|other| other.incarnation()).cloned();
        if let Some(latest) = latest {
            self.on_up(&latest, now);
        }
    }

    fn on_contact(&mut self, identity: &Identity, now: ClockReading) {
        if let Some(index) = self.suspects.iter().position(|suspect| suspect == identity) {
            let suspect = self.suspects.swap_remove(index);
            self.check_refutation(suspect, now);
        }
    }

    /// Marks a suspect as refuted once foca considers it alive, because then its own response to the suspicion has
    /// arrived.
    fn check_refutation(&mut self, suspect: Identity, now: ClockReading) {
        match self.state_of(&suspect) {
            Some(State::Alive) => write(&self.roster).on_refuted(&suspect, now.wall_ms),
            Some(State::Suspect) => self.suspects.push(suspect),
            Some(State::Down) | None => {}
        }
    }

    fn state_of(&self, identity: &Identity) -> Option<State> {
        let mut members = self.foca.iter_membership_state();
        members.find(|member| member.id() == identity).map(foca::Member::state)
    }

    /// Continues as a later incarnation after this member was declared down. foca has already raised the number by one.
    /// If the clock behind the incarnations was set back, the others may know an even later one; so each further
    /// renewal within [`RENEWAL_WINDOW_US`] takes a step twice as large.
    fn on_renewed(&mut self, now: ClockReading) {
        self.metrics.rejoins += 1;
        let (last_us, step) = self.renewal;
        let is_struggle = step > 0 && now.us - last_us < RENEWAL_WINDOW_US;
        let step = if is_struggle { (2 * step).min(1 << 40) } else { 1 };
        self.renewal = (now.us, step);
        if step > 1 {
            let later = self.foca.identity().later_by(step - 1);
            if let Err(error) = self.foca.change_identity(later, &mut self.effects) {
                tracing::debug!(%error, "cannot skip ahead to a later incarnation");
            }
        }
        self.forget_dead_members();
        self.announce_incarnation(now);
    }

    /// Announces the incarnation that this member has just begun.
    fn announce_incarnation(&mut self, now: ClockReading) {
        let identity = self.foca.identity().clone();
        self.republish(now);
        let metadata = self.metadata_store.get(&identity);
        write(&self.roster).on_up(&identity, metadata, now.wall_ms);
    }

    /// Restarts foca with only the living members. A member that was declared down was cut off or paused, so the
    /// members that it considers dead may only have been out of its reach. If it spread those deaths, the others would
    /// believe them, because a death needs no proof (SWIM §4.2). Instead, it asks the presumed dead whether they are
    /// alive.
    fn forget_dead_members(&mut self) {
        let is_down = |member: &foca::Member<Identity>| member.state() == State::Down;
        let members = self.foca.iter_membership_state().cloned();
        let (dead, living): (Vec<_>, Vec<_>) = members.partition(is_down);
        let remembered_for = self.profile.config(self.size).remove_down_after;
        self.restart_foca();
        let living = living.into_iter().map(|member| {
            foca::Member::new(member.id().clone(), member.incarnation(), State::Alive)
        });
        if let Err(error) = self.foca.apply_many(living, false, &mut self.effects) {
            tracing::debug!(%error, "cannot continue after a suspension");
        }
        for member in dead {
            let dead = member.id().clone();
            if let Some(delay) = remembered_for {
                self.effects.submit_after(Timer::RemoveDown(dead.clone()), delay);
            }
            if let Err(error) = self.foca.announce(dead, &mut self.effects) {
                tracing::debug!(%error, "cannot probe a member that was declared down");
            }
        }
    }

    /// Replaces foca by an instance that knows no other members, and drops its pending timers and datagrams.
    fn restart_foca(&mut self) {
        self.effects.stop();
        self.effects.datagrams.clear();
        self.probe = None;
        let (identity, seed) = (self.foca.identity().clone(), self.rng.random());
        self.foca = new_foca(identity, self.profile.config(self.size), seed, &self.metadata_store);
    }

    fn on_records(&mut self) {
        for record in self.metadata_store.take_fresh() {
            write(&self.roster).on_metadata(&record);
        }
        self.metadata_store.shrink(|name| {
            self.roster.read().unwrap_or_else(PoisonError::into_inner).member(name).is_some()
        });
        for (asker, known) in self.metadata_store.take_requested() {
            self.respond(&asker, known);
        }
    }

    fn respond(&mut self, asker: &Identity, known: MetadataVersion) {
        if let Some(record) = self.own_record().filter(|own| own.version > known) {
            self.send_item(asker, &record.encode());
        }
    }

    /// Adapts the timers to the number of members, as far as foca allows.
    fn fit_timers(&mut self) {
        let size = self.foca.num_members() + 1;
        if size != self.size {
            self.size = size;
            let config = self.profile.config(size);
            self.foca.set_config(config).expect("what foca does not let change is the same");
        }
    }

    /// Whether the others seem to be changing to a key that this member lacks. They still open its datagrams then, and would
    /// believe its deaths, but it misses their refutations.
    fn has_old_key(&self, now: ClockReading) -> bool {
        let suspicion_us = 1_000 * self.profile.timers().suspicion_ms;
        self.unopened_us.is_some_and(|at_us| now.us - at_us < suspicion_us)
            && self.unanswered.count_ones() >= 2
    }

    fn on_refusal(&mut self, refusal: DropReason, now: ClockReading) {
        if matches!(refusal, DropReason::Unopened) {
            self.unopened_us = Some(now.us);
        }
        let count = match refusal {
            DropReason::Malformed => &mut self.metrics.dropped_malformed,
            DropReason::Unopened => &mut self.metrics.dropped_unopened,
            DropReason::Foreign => &mut self.metrics.dropped_refused,
            DropReason::Stale => &mut self.metrics.dropped_stale,
            DropReason::Replayed => &mut self.metrics.dropped_replayed,
            DropReason::Copy => &mut self.metrics.dropped_copies,
        };
        *count += 1;
    }
}

/// Creates a foca instance that knows no other members.
fn new_foca(identity: Identity, config: Config, seed: u64, metadata_store: &MetadataStore) -> Swim {
    let rng = StdRng::seed_from_u64(seed);
    Foca::with_custom_broadcast(identity, config, rng, Codec, metadata_store.clone())
}

/// Encodes the header of a message that this crate creates itself. foca doesn't reveal its own refutation counter; 0
/// tells the receiver nothing new.
fn message(from: &Identity, to: &Identity, message: Message<Identity>) -> Vec<u8> {
    let header = Header { src: from.clone(), src_incarnation: 0, dst: to.clone(), message };
    let mut bytes = Vec::with_capacity(PACKET_BYTES_MAX);
    Codec.encode_header(&header, &mut bytes).expect("a buffer that grows has room");
    bytes
}

fn write(roster: &RwLock<Roster>) -> RwLockWriteGuard<'_, Roster> {
    roster.write().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
