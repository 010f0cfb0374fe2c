//! Spares a periodic check the work on an input that has not changed.

/// The last input of a function without I/O, and its result.
#[derive(Debug)]
pub struct Memo<I, R>(Option<(I, R)>);

impl<I, R> Default for Memo<I, R> {
    fn default() -> Self {
        Self(None)
    }
}

impl<I: PartialEq, R> Memo<I, R> {
    /// Returns the result for `input`. Calls `compute` unless the last input was the same.
    pub fn get(&mut self, input: I, compute: impl FnOnce(&I) -> R) -> &R {
        self.0.take_if(|(last, _)| *last != input);
        let (_, result) = self.0.get_or_insert_with(|| {
            let result = compute(&input);
            (input, result)
        });
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_the_input_is_computed_once() {
        let (mut memo, mut runs) = (Memo::default(), 1..);
        let results = ['a', 'a', 'b', 'a'].map(|input| memo.get(input, |_| runs.next()).unwrap());
        assert_eq!(results, [1, 1, 2, 3]);
    }
}
