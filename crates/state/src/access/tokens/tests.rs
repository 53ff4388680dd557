use super::*;
use crate::{Action, GOSSIP_STEP_MS, QueuePattern, Record, Scope, state::tests::Fixture};

fn name(text: &str) -> TokenName {
    TokenName::parse(text).unwrap()
}

fn create(text: &str, secret: u8, expires_in_ms: Option<u64>) -> Action {
    let (permission, secret) = (Permission::default(), SecretHash([secret; 32]));
    let create = CreateToken { name: name(text), permission, secret, expires_in_ms };
    Action::CreateToken(Box::new(create))
}

fn names(state: &State) -> Vec<&str> {
    state.access().tokens().map(|token| token.name.as_str()).collect()
}

// Situation: a token is revoked, and the same requests come again. Claim: each repeat gets its first reply, and the token
// stays revoked.
#[test]
fn a_revoked_token_stays_revoked_when_its_calls_are_repeated() {
    let mut fixture = Fixture::new();
    let done = |effect| Ok(CommandReply::AccessChanged(effect));
    assert_eq!(fixture.operate("create", create("a", 1, None)), done(CallEffect::First));
    assert_eq!(fixture.state.access().token_of(&SecretHash([1; 32])).unwrap().name, name("a"));
    assert_eq!(fixture.operate("revoke", Action::RevokeToken(name("a"))), done(CallEffect::First));
    assert_eq!(fixture.operate("create", create("a", 1, None)), done(CallEffect::Duplicate));
    assert_eq!(
        fixture.operate("revoke", Action::RevokeToken(name("a"))),
        done(CallEffect::Duplicate)
    );
    assert_eq!(fixture.state.access().token_of(&SecretHash([1; 32])), None);
    let unknown = Rejection::TokenNotFound { token: name("a") };
    assert_eq!(fixture.act(Action::RevokeToken(name("a"))), Err(unknown));
}

#[test]
fn two_tokens_have_neither_one_name_nor_one_secret() {
    let mut fixture = Fixture::new();
    fixture.act(create("a", 1, None)).unwrap();
    let taken = Err(Rejection::TokenExists { token: name("a") });
    assert_eq!(fixture.act(create("a", 2, None)), taken);
    assert_eq!(fixture.act(create("b", 1, None)), taken);
}

// Situation: one token expires, and another with the same name is created. Claim: the first leaves at its time without any
// command, and the second is unaffected.
#[test]
fn a_token_leaves_at_its_time() {
    let mut fixture = Fixture::new();
    fixture.act(create("a", 1, Some(500))).unwrap();
    fixture.act(create("b", 2, Some(900))).unwrap();
    assert_eq!(fixture.state.deadlines().wall, Some(WallMs(1_000_500)));
    fixture.pass(499);
    assert_eq!(names(&fixture.state), ["a", "b"]);
    fixture.pass(1);
    assert_eq!(names(&fixture.state), ["b"]);
    fixture.act(create("a", 1, None)).unwrap();
    fixture.pass(1_000);
    assert_eq!(names(&fixture.state), ["a"]);
    assert_eq!(fixture.state.deadlines().wall, None);
}

fn create_for(
    fixture: &mut Fixture,
    text: &str,
    scope: Scope,
    queues: &[&str],
    expires_in_ms: Option<u64>,
) {
    let Action::CreateToken(mut create) = create(text, text.as_bytes()[0], expires_in_ms) else {
        unreachable!()
    };
    create.permission.scopes.insert(scope);
    create.permission.queues.extend(queues.iter().map(|queue| QueuePattern::parse(queue).unwrap()));
    fixture.act(Action::CreateToken(create)).unwrap();
}

// Situation: tokens end that never got the gossip's key, then one that did, and another one during that change. Claim: the keys
// that these two may have known open nothing in the end, and each step leaves time for workers to follow.
#[test]
fn the_gossip_key_changes_when_a_workers_token_ends() {
    let mut fixture = Fixture::new();
    let numbers = |fixture: &Fixture| fixture.state.access().gossip_keys.numbers();
    create_for(&mut fixture, "reader", Scope::Read, &[], None);
    create_for(&mut fixture, "mailer", Scope::Work, &["mail"], None);
    create_for(&mut fixture, "worker", Scope::Claim, &[], None);
    create_for(&mut fixture, "admin", Scope::Admin, &[], Some(GOSSIP_STEP_MS - 1));
    for (token, expected) in [("reader", &[0][..]), ("mailer", &[0]), ("worker", &[0, 1])] {
        fixture.act(Action::RevokeToken(name(token))).unwrap();
        assert_eq!(numbers(&fixture), expected, "{token}");
    }
    for expected in [&[1, 0][..], &[1], &[1, 2], &[2, 1], &[2], &[2]] {
        let before = numbers(&fixture);
        fixture.pass(GOSSIP_STEP_MS - 1);
        assert_eq!(numbers(&fixture), before);
        fixture.pass(1);
        assert_eq!(numbers(&fixture), expected);
        let image = fixture.state.freeze();
        let records = image.records().map(Ok::<_, std::convert::Infallible>);
        assert_eq!(State::restore(records).unwrap(), fixture.state);
    }
}

#[test]
#[ignore = "slow"]
fn tokens_are_bounded() {
    let mut fixture = Fixture::new();
    for number in 0..ACCESS_TOKENS_MAX {
        let mut secret = SecretHash([0; 32]);
        secret.0[..8].copy_from_slice(&number.to_le_bytes());
        let (name, permission) = (name(&number.to_string()), Permission::default());
        let create = CreateToken { name, permission, secret, expires_in_ms: None };
        fixture.act(Action::CreateToken(Box::new(create))).unwrap();
    }
    assert!(matches!(fixture.act(create("more", 9, None)), Err(Rejection::Invalid { .. })));
}

#[test]
fn a_snapshot_has_the_tokens_and_the_switch() {
    let mut fixture = Fixture::new();
    fixture.act(create("a", 1, Some(500))).unwrap();
    let count = |state: &State| {
        let records = state.freeze().records().collect::<Vec<_>>();
        records.iter().filter(|record| matches!(record, Record::Token(_) | Record::Closed)).count()
    };
    assert_eq!(count(&fixture.state), 1);
    let before = fixture.state.access().clone();
    fixture.act(Action::CloseCluster { is_closed: true }).unwrap();
    assert_eq!(count(&fixture.state), 2);
    assert!(!before.is_unchanged(fixture.state.access()));
    let image = fixture.state.freeze();
    let records = image.records().map(Ok::<_, std::convert::Infallible>);
    assert_eq!(State::restore(records).unwrap(), fixture.state);
}
