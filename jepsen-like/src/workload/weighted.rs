//! Weighted random choices.

use crate::random::SeededRng;

/// Choices with their weights.
#[derive(Debug, Clone, Copy)]
pub struct WeightedChoices<T: 'static>(pub(super) &'static [(u64, T)]);

impl<T> WeightedChoices<T> {
    /// Picks one of them.
    pub fn draw(&self, random: &mut SeededRng) -> &'static T {
        let all: u64 = self.0.iter().map(|(share, _)| share).sum();
        let mut drawn = random.below(all);
        for (share, choice) in self.0 {
            match drawn.checked_sub(*share) {
                None => return choice,
                Some(rest) => drawn = rest,
            }
        }
        unreachable!("it was below the sum")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_comes_as_often_as_its_share_says() {
        let (shares, mut random) =
            (WeightedChoices(&[(1, 'a'), (0, 'b'), (3, 'c')]), SeededRng::of(5));
        let drawn: Vec<char> = (0..4_000).map(|_| *shares.draw(&mut random)).collect();
        let count = |choice| drawn.iter().filter(|drawn| **drawn == choice).count();
        assert!((900..1_100).contains(&count('a')), "{}", count('a'));
        assert_eq!((count('b'), count('a') + count('c')), (0, 4_000));
    }
}
