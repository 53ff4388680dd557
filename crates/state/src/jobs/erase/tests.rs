use super::*;

#[test]
fn the_oldest_numbers_all_count_as_erased_beyond_the_limit() {
    let number = |word: usize| JobNumber(word as u64 * WORD_BITS + 5);
    let mut erased: ErasedJobs = (1..=WORDS_MAX).map(number).collect();
    assert!(erased.contains(number(1)) && !erased.contains(JobNumber(WORD_BITS)));

    erased.insert(number(WORDS_MAX + 1));
    assert_eq!(erased.words.len(), WORDS_MAX);
    assert!(erased.contains(number(1)) && erased.contains(JobNumber(WORD_BITS)));
    assert!(!erased.contains(JobNumber(2 * WORD_BITS)));
}

#[test]
fn a_clone_shows_each_change() {
    let mut erased = ErasedJobs::default();
    for number in [3, 4, 1000] {
        let before = erased.clone();
        assert!(before.is_unchanged(&erased));
        erased.insert(JobNumber(number));
        assert!(!before.is_unchanged(&erased));
    }
}
