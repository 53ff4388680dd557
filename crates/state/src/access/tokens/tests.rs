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
    let mut bench = Fixture::new();
    let done = |once| Ok(CommandReply::AccessChanged(once));
    assert_eq!(bench.operate("create", create("a", 1, None)), done(CallEffect::First));
    assert_eq!(bench.state.access().token_of(&SecretHash([1; 32])).unwrap().name, name("a"));
    assert_eq!(bench.operate("revoke", Action::RevokeToken(name("a"))), done(CallEffect::First));
    assert_eq!(bench.operate("create", create("a", 1, None)), done(CallEffect::Duplicate));
    assert_eq!(
        bench.operate("revoke", Action::RevokeToken(name("a"))),
        done(CallEffect::Duplicate)
    );
    assert_eq!(bench.state.access().token_of(&SecretHash([1; 32])), None);
    let unknown = Rejection::TokenNotFound { token: name("a") };
    assert_eq!(bench.act(Action::RevokeToken(name("a"))), Err(unknown));
}

#[test]
fn two_tokens_have_neither_one_name_nor_one_secret() {
    let mut bench = Fixture::new();
    bench.act(create("a", 1, None)).unwrap();
    let taken = Err(Rejection::TokenExists { token: name("a") });
    assert_eq!(bench.act(create("a", 2, None)), taken);
    assert_eq!(bench.act(create("b", 1, None)), taken);
}

// Situation: one token expires, and another with the same name is created. Claim: the first leaves at its time without any
// command, and the second is unaffected.
#[test]
fn a_token_leaves_at_its_time() {
    let mut bench = Fixture::new();
    bench.act(create("a", 1, Some(500))).unwrap();
    bench.act(create("b", 2, Some(900))).unwrap();
    assert_eq!(bench.state.deadlines().wall, Some(WallMs(1_000_500)));
    bench.pass(499);
    assert_eq!(names(&bench.state), ["a", "b"]);
    bench.pass(1);
    assert_eq!(names(&bench.state), ["b"]);
    bench.act(create("a", 1, None)).unwrap();
    bench.pass(1_000);
    assert_eq!(names(&bench.state), ["a"]);
    assert_eq!(bench.state.deadlines().wall, None);
}

fn create_for(
    bench: &mut Fixture,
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
    bench.act(Action::CreateToken(create)).unwrap();
}

// Situation: tokens end that never got the gossip's key, then one that did, and another one during that change. Claim: the keys
// that these two may have known open nothing in the end, and each step leaves time for workers to follow.
#[test]
fn the_gossip_key_changes_when_a_workers_token_ends() {
    let mut bench = Fixture::new();
    let numbers = |bench: &Fixture| bench.state.access().gossip_keys.numbers();
    create_for(&mut bench, "reader", Scope::Read, &[], None);
    create_for(&mut bench, "mailer", Scope::Work, &["mail"], None);
    create_for(&mut bench, "worker", Scope::Claim, &[], None);
    create_for(&mut bench, "admin", Scope::Admin, &[], Some(GOSSIP_STEP_MS - 1));
    for (token, expected) in [("reader", &[0][..]), ("mailer", &[0]), ("worker", &[0, 1])] {
        bench.act(Action::RevokeToken(name(token))).unwrap();
        assert_eq!(numbers(&bench), expected, "{token}");
    }
    for expected in [&[1, 0][..], &[1], &[1, 2], &[2, 1], &[2], &[2]] {
        let before = numbers(&bench);
        bench.pass(GOSSIP_STEP_MS - 1);
        assert_eq!(numbers(&bench), before);
        bench.pass(1);
        assert_eq!(numbers(&bench), expected);
        let image = bench.state.freeze();
        let records = image.records().map(Ok::<_, std::convert::Infallible>);
        assert_eq!(State::restore(records).unwrap(), bench.state);
    }
}

#[test]
#[ignore = "slow"]
fn tokens_are_bounded() {
    let mut bench = Fixture::new();
    for number in 0..ACCESS_TOKENS_MAX {
        let mut secret = SecretHash([0; 32]);
        secret.0[..8].copy_from_slice(&number.to_le_bytes());
        let (name, permission) = (name(&number.to_string()), Permission::default());
        let create = CreateToken { name, permission, secret, expires_in_ms: None };
        bench.act(Action::CreateToken(Box::new(create))).unwrap();
    }
    assert!(matches!(bench.act(create("more", 9, None)), Err(Rejection::Invalid { .. })));
}

#[test]
fn a_snapshot_has_the_tokens_and_the_switch() {
    let mut bench = Fixture::new();
    bench.act(create("a", 1, Some(500))).unwrap();
    let count = |state: &State| {
        let records = state.freeze().records().collect::<Vec<_>>();
        records.iter().filter(|it| matches!(it, Record::Token(_) | Record::Closed)).count()
    };
    assert_eq!(count(&bench.state), 1);
    let before = bench.state.access().clone();
    bench.act(Action::CloseCluster { is_closed: true }).unwrap();
    assert_eq!(count(&bench.state), 2);
    assert!(!before.is_unchanged(bench.state.access()));
    let image = bench.state.freeze();
    let records = image.records().map(Ok::<_, std::convert::Infallible>);
    assert_eq!(State::restore(records).unwrap(), bench.state);
}
