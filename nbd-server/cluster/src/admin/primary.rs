//! Decides which of the nodes that have answered is the Primary.

use super::{Health, Role, Status, Suspended};

/// Returns the Primary's answer. `status` finds the status in an answer.
///
/// Several nodes can have the role, because a Primary that is cut off does not notice its successor.
/// One that serves comes first, since a forced promotion can have the lower epoch. Then the newest
/// epoch wins.
pub fn primary_among<'a, T>(
    answers: impl IntoIterator<Item = &'a T>,
    status: impl Fn(&'a T) -> &'a Status,
) -> Option<&'a T> {
    let answers = answers.into_iter();
    let primaries = answers.filter(|answer| status(answer).role == Role::Primary);
    primaries.max_by_key(|answer| (serves(status(answer)), status(answer).epoch))
}

/// Whether a Primary answers its clients, or only holds their writes for an operator.
pub(super) fn serves(primary: &Status) -> bool {
    primary.health != Health::Down && matches!(primary.suspended, Suspended::No | Suspended::User)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_that_serves_comes_first_and_then_the_newest_epoch() {
        let node = |role, suspended, epoch| Status {
            role,
            suspended,
            epoch,
            health: Health::Degraded,
            ..crate::fixtures::example()
        };
        let primary = |suspended, epoch| node(Role::Primary, suspended, epoch);
        let secondary = node(Role::Secondary, Suspended::No, 9);
        assert_eq!(primary_among([&secondary], |s| s), None);
        for (winner, loser) in [
            (primary(Suspended::No, 4), primary(Suspended::No, 3)),
            (primary(Suspended::Quorum, 4), primary(Suspended::Quorum, 3)),
            (primary(Suspended::User, 3), primary(Suspended::Quorum, 4)),
            (primary(Suspended::Quorum, 3), secondary),
        ] {
            for order in [[&winner, &loser], [&loser, &winner]] {
                assert_eq!(primary_among(order, |s| s), Some(&winner));
            }
        }
    }
}
