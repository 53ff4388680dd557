use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{Config, RngSeed},
};
use state::{JobId, JobNumber, QueueName, WallMs, WorkerId};

use super::*;
use crate::node::log_store::LogHeader;

fn stored(token: u64, ranges: Vec<Range<u64>>) -> StoredLog {
    let header = LogHeader {
        job: JobId::parse("j").unwrap(),
        number: JobNumber(0),
        added_at: WallMs(0),
        queue: QueueName::parse("q").unwrap(),
        token: Token(token),
        attempt: 1,
        worker: WorkerId::parse("w").unwrap(),
        claimed_at: WallMs(0),
    };
    StoredLog { header, ranges: union(ranges), end: None }
}

/// Reads one page from copies of attempts that have all printed `text`. Each copy returns all that it has of the windows.
fn page(text: &str, copies: &[StoredLog], only: Option<Token>, start: PageStart) -> LogPage {
    let plan = PagePlan::new(&merged(copies.iter()), only, start);
    let mut fragments = Vec::new();
    for (token, window) in &plan.windows {
        for copy in copies.iter().filter(|copy| copy.header.token == *token) {
            let [found, _] = split(std::slice::from_ref(window), &copy.ranges);
            fragments.extend(found.into_iter().map(|range| {
                let bytes = text.as_bytes()[index(range.start)..index(range.end)].to_vec();
                LogFragment { token: *token, offset: range.start, bytes: bytes.into() }
            }));
        }
    }
    plan.assemble(fragments)
}

fn index(offset: u64) -> usize {
    offset.try_into().unwrap()
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), failure_persistence: None, ..Config::default() })]

    #[test]
    fn each_byte_of_any_copy_appears_once_and_each_other_byte_is_in_a_gap(
        text in "[aé€😀\n]{1,60}",
        parts in vec((1..4_u64, vec((0..250_usize, 0..40_usize), 0..5)), 0..7),
        tail in proptest::option::of(0..300_u64),
    ) {
        let range = |&(start, length): &(usize, usize)| {
            text.floor_char_boundary(start) as u64..text.floor_char_boundary(start + length) as u64
        };
        let copies: Vec<_> = parts.iter().map(|(token, part)| stored(*token, part.iter().map(range).collect())).collect();
        // The model: for each byte up to an attempt's last, its value if any copy has it.
        let mut expected = Vec::new();
        for token in (1..4).map(Token) {
            let ranges = || copies.iter().filter(|stored_log| stored_log.header.token == token).flat_map(|stored_log| &stored_log.ranges);
            let byte = |at| ranges().any(|range| range.contains(&at)).then(|| text.as_bytes()[index(at)]);
            expected.extend((0..ranges().map(|ranges| ranges.end).max().unwrap_or(0)).map(|at| (token, at, byte(at))));
        }
        let left_out = tail.and_then(|tail| (0..expected.len()).rev().filter(|at| expected[*at].2.is_some()).nth(index(tail)));
        expected.drain(..left_out.map_or(0, |at| at + 1));
        expected.drain(..expected.iter().take_while(|entry| entry.2.is_some_and(is_continuation)).count());

        let LogPage { pieces, gaps, next } = page(&text, &copies, None, tail.map_or(PageStart::Offset(0), PageStart::Tail));
        let bytes = pieces.iter().flat_map(|(token, offset, text)| (*offset..).zip(text.bytes()).map(|(at, byte)| (*token, at, Some(byte))));
        let mut found: Vec<_> = bytes.chain(gaps.into_iter().flat_map(|(token, gap)| gap.map(move |at| (token, at, None)))).collect();
        found.sort_unstable();
        prop_assert_eq!((found, next), (expected, None));
        prop_assert!(pieces.is_sorted());
    }
}

#[test]
fn pages_have_whole_characters_and_continue_into_the_next_attempt() {
    let text = "€".repeat(500_000);
    let copies = [stored(1, vec![0..900_000, 600_000..1_500_000]), stored(2, vec![3..6, 9..12])];
    let (mut pages, mut next) = (Vec::new(), Some((Token(1), 0)));
    while let Some((token, offset)) = next {
        let page = page(&text, &copies, Some(token), PageStart::Offset(offset));
        assert!(page.pieces.iter().all(|(.., text)| !text.contains('?')));
        pages.push((page.pieces.iter().map(|entry| entry.2.len()).sum::<usize>(), page.gaps));
        next = page.next;
    }
    let gaps = vec![(Token(2), 0..3), (Token(2), 6..9)];
    assert_eq!(pages, [(1_048_575, vec![]), (451_425, vec![]), (6, gaps)]);
}
