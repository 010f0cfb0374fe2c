use super::*;

const LOCAL: &Server = &Server::Local;
const SERVES: Option<Sight> = Some(Sight {
    serves: true,
    bytes: Some(8192),
    has_connection: true,
});

fn other() -> Server {
    Server::Remote("pbx-b".to_owned())
}

#[test]
fn a_healthy_connection_is_only_watched() {
    let start = Instant::now();
    let mut keeper = Keeper::new(Wire::Connected, 8192, start);
    for now in (0..10).map(|polls| start + STATUS_PAUSE * polls) {
        assert_eq!(keeper.job(LOCAL, now), Some(Job::Status));
        assert_eq!(keeper.job(&other(), now), None);
        assert_eq!(keeper.seen(&other(), SERVES, now), Step::Nothing);
        assert_eq!(keeper.seen(LOCAL, SERVES, now), Step::Nothing);
    }
}

#[test]
fn a_silent_server_is_left_only_for_a_primary_with_a_lease() {
    let start = Instant::now();
    let mut keeper = Keeper::new(Wire::Connected, 8192, start);
    let now = start + SUSPECT_AFTER;
    assert_eq!(keeper.job(LOCAL, now), Some(Job::Status));
    assert_eq!(keeper.job(&other(), now), Some(Job::Status));
    for sight in [None, Some(Sight::default())] {
        assert_eq!(keeper.seen(&other(), sight, now), Step::Nothing);
    }
    assert_eq!(keeper.seen(&other(), SERVES, now), Step::Open);
    keeper.connected(other(), 8192, now);
    // The first server thaws, and answers requests of before.
    assert!(!keeper.wants(LOCAL, now));
    let fenced = OpenError::SelfFenced("no majority".to_owned());
    assert_eq!(keeper.refused(LOCAL, &fenced, now), Step::Nothing);
}

#[test]
fn only_a_final_refusal_fails_a_waiting_device() {
    let start = Instant::now();
    let mut keeper = Keeper::new(Wire::Connected, 8192, start);
    keeper.lost(start);
    let now = start + LONG_OUTAGE * 1000;
    assert_eq!(keeper.job(LOCAL, now), Some(Job::Open));
    assert_eq!(keeper.job(&other(), now), Some(Job::Status));
    let why = || "why".to_owned();
    let mut step = |error| keeper.refused(LOCAL, &error, now);
    assert_eq!(step(OpenError::NotNow(why())), Step::Nothing);
    assert_eq!(step(OpenError::Ended(why())), Step::Fail(why()));
    assert_eq!(step(OpenError::SelfFenced(why())), Step::Fail(why()));
}

#[test]
fn a_grown_volume_gets_a_new_connection_before_the_old_one_is_given_up() {
    let now = Instant::now();
    let mut keeper = Keeper::new(Wire::Connected, 4096, now);
    assert_eq!(keeper.seen(LOCAL, SERVES, now), Step::Open);
    assert!(keeper.wants(LOCAL, now));
    keeper.refused(LOCAL, &OpenError::NotNow(String::new()), now);
    assert_eq!(keeper.job(LOCAL, now), Some(Job::Status));
    assert_eq!(keeper.seen(LOCAL, SERVES, now), Step::Open);
    keeper.connected(Server::Local, 8192, now);
    assert_eq!(keeper.seen(LOCAL, SERVES, now), Step::Nothing);
}

#[test]
fn a_new_device_is_opened_only_on_its_own_host() {
    let now = Instant::now();
    let mut keeper = Keeper::new(Wire::New, 0, now);
    keeper.lost(now);
    assert_eq!(keeper.wire(), Wire::New);
    assert_eq!(keeper.job(LOCAL, now), Some(Job::Open));
    assert_eq!(keeper.job(&other(), now + LONG_OUTAGE), None);
}

#[test]
fn a_connection_of_an_earlier_holder_is_replaced_by_any_primary() {
    let now = Instant::now();
    let mut keeper = Keeper::new(Wire::Unknown, 8192, now);
    assert_eq!(keeper.job(LOCAL, now), Some(Job::Open));
    assert_eq!(keeper.seen(&other(), SERVES, now), Step::Open);
}

#[test]
fn the_search_is_fast_until_the_outage_is_long() {
    let start = Instant::now();
    let pauses = |keeper: &Keeper, since: Instant| {
        [Duration::ZERO, LONG_OUTAGE - SEARCH_PAUSE, LONG_OUTAGE].map(|t| keeper.pause(since + t))
    };
    let urgent = [SEARCH_PAUSE, SEARCH_PAUSE, STATUS_PAUSE];
    for wire in [Wire::New, Wire::Unknown] {
        assert_eq!(
            pauses(&Keeper::new(wire, 0, start), start),
            urgent,
            "{wire:?}"
        );
    }
    let mut keeper = Keeper::new(Wire::Connected, 0, start);
    assert_eq!(
        pauses(&keeper, start),
        [STATUS_PAUSE, SEARCH_PAUSE, STATUS_PAUSE]
    );
    // The outage counts from the loss, and a failed attempt does not begin it again.
    let lost = start + LONG_OUTAGE * 2;
    keeper.lost(lost);
    keeper.lost(lost + LONG_OUTAGE / 2);
    assert_eq!(pauses(&keeper, lost), urgent);
}

#[test]
fn only_its_own_server_with_a_lease_keeps_a_connection_from_suspicion() {
    let start = Instant::now();
    let mut keeper = Keeper::new(Wire::Connected, 8192, start);
    let almost = start + SUSPECT_AFTER - Duration::from_millis(1);
    keeper.seen(LOCAL, Some(Sight::default()), almost);
    keeper.seen(&other(), SERVES, almost);
    assert!(!keeper.wants(&other(), almost));
    assert!(keeper.wants(&other(), start + SUSPECT_AFTER));
}

#[test]
fn only_a_larger_volume_needs_a_new_connection() {
    let now = Instant::now();
    for bytes in [None, Some(4096), Some(8192)] {
        let mut keeper = Keeper::new(Wire::Connected, 4096, now);
        keeper.seen(LOCAL, SERVES, now);
        keeper.connected(Server::Local, 8192, now);
        assert_eq!(keeper.job(LOCAL, now), Some(Job::Status));
        let sight = SERVES.map(|sight| Sight { bytes, ..sight });
        assert_eq!(keeper.seen(LOCAL, sight, now), Step::Nothing);
    }
}

#[test]
fn an_adopted_connection_stays_until_the_server_lacks_it_or_the_volume_grows() {
    let now = Instant::now();
    let job_after = |sight| {
        let mut keeper = Keeper::new(Wire::Adopted, 8192, now);
        keeper.seen(LOCAL, sight, now);
        assert_eq!(
            keeper.job(&other(), now).is_some(),
            keeper.wire() != Wire::Adopted
        );
        keeper.job(LOCAL, now + LONG_OUTAGE).unwrap()
    };
    let with = |change: fn(&mut Sight)| {
        SERVES.map(|mut sight| {
            change(&mut sight);
            sight
        })
    };
    assert_eq!(job_after(SERVES), Job::Status);
    assert_eq!(job_after(with(|s| s.serves = false)), Job::Status);
    assert_eq!(job_after(None), Job::Open);
    assert_eq!(job_after(with(|s| s.has_connection = false)), Job::Open);
    assert_eq!(job_after(with(|s| s.bytes = Some(16384))), Job::Open);
}
