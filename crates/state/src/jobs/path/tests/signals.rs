//! Waits without topics take messages, and receives take signals.

use super::*;

impl Fixture {
    /// The value with which a wait ends at once, if it has one.
    #[track_caller]
    fn value_of(&mut self, wait: WorkflowWait) -> Option<String> {
        let name = wait.wait.name.clone();
        self.run_all([wait.into()]);
        self.saved().waits().find(|wait| *wait.name == name)?.value.map(Into::into)
    }

    fn unread_values(&self) -> Vec<String> {
        let saved = self.saved();
        let messages = saved.messages().iter().map(|message| &message.value);
        saved
            .unread_signals()
            .map(|value| &value.value)
            .chain(messages)
            .map(ToString::to_string)
            .collect()
    }
}

#[test]
fn a_message_wakes_a_wait_without_topics_which_takes_the_oldest() {
    let (mut fixture, grant) = running();
    fixture.run_all([receive(&grant, "x", &[], HOUR_MS).into(), send("other", "0")]);
    assert_eq!(fixture.state_of("a"), Scheduled);
    fixture.run_all([send("x", "1"), send("x", "2")]);
    let grant = fixture.claim();
    for _ in ["the call", "its replay"] {
        assert_eq!(fixture.value_of(receive(&grant, "x", &[], HOUR_MS)).as_deref(), Some("1"));
    }
    assert_eq!(fixture.unread_values(), ["0", "2"]);
    fixture.reload();
}

#[test]
fn a_sleep_and_a_wait_that_has_timed_out_take_no_message() {
    let (mut fixture, grant) = running();
    fixture.run_all([receive(&grant, "x", &[], 10).into()]);
    fixture.pass(HOUR_MS);
    fixture.run_all([send("x", "1")]);
    let grant = fixture.claim();
    assert_eq!(fixture.value_of(receive(&grant, "x", &[], 10)), None);

    fixture.run_all([send("nap", "2"), sleep(&grant, "nap", HOUR_MS).into(), send("nap", "3")]);
    assert_eq!(fixture.state_of("a"), Scheduled);
    assert_eq!(fixture.unread_values(), ["1", "2", "3"]);
}

#[test]
fn a_shortage_admits_the_first_message_for_a_wait_without_topics() {
    let (mut fixture, grant) = running();
    fixture.run_all([receive(&grant, "x", &[], HOUR_MS).into(), send("other", "0")]);
    fixture.run_all([Command::SetShortage(true), send("x", "1")]);
    assert_eq!(fixture.refusal(send("x", "2")), SavedRefusal::Shortage);
}

#[test]
fn a_receive_takes_the_signals_of_its_topics_before_messages() {
    let (mut fixture, grant) = running_on(Version::NINTH, |_| ());
    fixture.run_all([send("x", "1"), signal("other", "0"), signal("y", "2"), signal("x", "3")]);
    fixture.run_all([Command::SwitchVersion(Version::TENTH)]);
    for (wait, value) in [("first", "2"), ("x", "3"), ("last", "1")] {
        assert_eq!(fixture.value_of(receive(&grant, wait, &["x", "y"], 0)).as_deref(), Some(value));
        fixture.reload();
    }
    assert_eq!(fixture.unread_values(), ["0"]);
}

#[test]
fn a_receive_leaves_the_signal_that_ends_a_sleep() {
    let (mut fixture, grant) = running();
    fixture.run_all([sleep(&grant, "nap", HOUR_MS).into(), signal("nap", "null")]);
    let grant = fixture.claim();
    assert_eq!(fixture.value_of(receive(&grant, "x", &["nap"], 0)), None);
}

#[test]
fn a_fresh_retry_keeps_unread_signals_from_version_10_on() {
    for (version, kept) in [(Version::NINTH, &[][..]), (Version::TENTH, &["unread=2"])] {
        let (mut fixture, grant) = running_on(version, |_| ());
        fixture.run_all([
            signal("read", "1"),
            signal("unread", "2"),
            wait(&grant, "read", 0),
            cancel(),
        ]);
        fixture.retry_from(None).unwrap();
        assert_eq!(fixture.values(), kept);
        fixture.reload();
    }
}

#[test]
fn the_switch_wakes_a_wait_without_topics_that_has_its_message() {
    for (topic, state) in [("x", Pending), ("other", Scheduled)] {
        let (mut fixture, grant) = running_on(Version::NINTH, |_| ());
        fixture.run_all([receive(&grant, "x", &[], HOUR_MS).into(), send(topic, "1")]);
        fixture.reload();
        assert_eq!(fixture.state_of("a"), Scheduled);
        fixture.run_all([Command::SwitchVersion(Version::TENTH)]);
        assert_eq!(fixture.state_of("a"), state);
        fixture.reload();
    }
}
