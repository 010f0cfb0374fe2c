//! Checks that a routine turn changes only counters, so that the driver needs no new snapshot.

use std::mem::{Discriminant, discriminant};

use replicator::Replica;
use replicator::reservation::ReservationView;
use replicator::types::VOLUMES_MAX;
use replicator::undo::driver::UndoView;
use replicator::view::{Diagnosis, View};
use replicator::write_lease::LeaseView;

use crate::model::memory::SimMemory;

/// The state that a driver publishes.
#[derive(PartialEq, Debug)]
pub(crate) struct Published {
    view: View,
    diagnosis: Diagnosis,
    write_leases: [Option<LeaseView>; VOLUMES_MAX],
    reservation: Option<ReservationView>,
    undo: Discriminant<UndoView>,
}

/// Compares the state after a turn with the `last` one, and returns its view.
pub(crate) fn check_turn(last: &mut Option<Box<Published>>, replica: &Replica<SimMemory>) -> View {
    let (view, diagnosis) = replica.view_and_diagnosis();
    let state = Published {
        view,
        diagnosis,
        write_leases: replica.write_leases(),
        reservation: replica.reservation(),
        undo: discriminant(&replica.undo()),
    };
    if replica.was_turn_routine() {
        let last = last.as_deref_mut().expect("the first turn is a whole one");
        replica.update_counters(&mut last.view);
        assert_eq!(
            *last, state,
            "a routine turn has changed more than counters"
        );
        return state.view;
    }
    last.insert(Box::new(state)).view.clone()
}
