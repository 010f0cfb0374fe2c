use super::*;

/// Two paths, and a clock in seconds.
struct Scene {
    paths: Paths,
    start: Instant,
}

fn address(path: u8) -> SocketAddr {
    ([10, 0, path, 2], 7789).into()
}

fn route(path: u8, is_small: bool) -> Route {
    let address = address(path);
    Route { address, is_small }
}

impl Scene {
    fn new() -> Self {
        let (mut paths, start) = (Paths::default(), Instant::now());
        paths.follow([0, 1].map(address).into_iter());
        let mut scene = Self { paths, start };
        scene.test(0, "ww");
        scene
    }

    fn at(&self, second: u64) -> Instant {
        self.start + Duration::from_secs(second)
    }

    /// Each letter is one path's result: it works, carries small packets, or fails.
    fn test(&mut self, second: u64, results: &str) -> bool {
        let outcome = |letter| match letter {
            'w' => Outcome::Works,
            's' => Outcome::LosesLarge { packet_bytes: 1500 },
            _ => Outcome::Fails(None),
        };
        let round = Vec::from_iter((0..).map(address).zip(results.chars().map(outcome)));
        self.paths.record(&round, self.at(second))
    }

    fn confirm(&mut self, second: u64, results: &str) {
        self.test(second, results);
        assert!(!self.test(second, results));
    }

    fn better(&self, second: u64, path: u8) -> Option<Route> {
        self.paths.better_than(route(path, false), self.at(second))
    }

    fn state(&self, second: u64, path: u8) -> PathState {
        self.paths.state(address(path), self.at(second)).0
    }
}

#[test]
fn one_bad_test_changes_nothing_and_the_second_ends_the_use_of_the_path() {
    let mut scene = Scene::new();
    assert!(scene.test(100, "fw"));
    assert_eq!(
        (scene.better(100, 0), scene.state(100, 0)),
        (None, PathState::Works)
    );
    assert_eq!(scene.better(100, 1), None, "no return to a path in doubt");
    assert!(!scene.test(101, "fw"));
    assert_eq!(scene.better(101, 0), Some(route(1, false)));
    assert_eq!(scene.state(101, 0), PathState::NoAnswer);
}

#[test]
fn a_silent_peer_counts_against_no_path() {
    let mut scene = Scene::new();
    scene.test(100, "fw");
    scene.confirm(101, "ff");
    assert_eq!(
        (scene.better(101, 1), scene.state(101, 1)),
        (None, PathState::NoAnswer)
    );
    assert!(
        scene.test(200, "fw"),
        "the test before the silence is forgotten"
    );
    scene.test(201, "ww");
    assert_eq!(scene.better(201, 1), Some(route(0, false)));
}

#[test]
fn the_preferred_path_must_work_for_longer_after_each_failure() {
    let (mut scene, mut now) = (Scene::new(), 0);
    for (failure, wait) in [15, 30, 60, 120, 240, 240].into_iter().enumerate() {
        scene.paths.note_left(address(0), scene.at(now));
        scene.test(now, "ww");
        now += wait;
        assert_eq!(scene.better(now - 1, 1), None);
        assert_eq!(scene.paths.order(scene.at(now - 1)), [1, 0].map(address));
        assert_eq!(scene.state(now - 1, 0) == PathState::Unstable, failure >= 3);
        assert_eq!(scene.better(now, 1), Some(route(0, false)));
        assert_eq!(
            (scene.better(now, 0), scene.state(now, 0)),
            (None, PathState::Works)
        );
    }
    now += FORGET_AFTER.as_secs();
    scene.confirm(now, "fw");
    scene.test(now, "ww");
    assert_eq!(scene.better(now + 15, 1), Some(route(0, false)));
}

#[test]
fn small_packets_are_the_last_resort_and_end_when_large_ones_arrive_again() {
    let mut scene = Scene::new();
    scene.confirm(1, "sw");
    assert_eq!(scene.better(1, 0), Some(route(1, false)));
    scene.confirm(2, "sf");
    assert_eq!(scene.better(2, 0), Some(route(0, true)));
    let small = |scene: &Scene, second| scene.paths.better_than(route(0, true), scene.at(second));
    assert_eq!(small(&scene, 2), None);
    scene.test(3, "wf");
    assert_eq!(
        [3, 18].map(|second| small(&scene, second)),
        [None, Some(route(0, false))]
    );
}

#[test]
fn a_reload_keeps_the_record_and_moves_the_connection_off_a_removed_path() {
    let mut scene = Scene::new();
    scene.confirm(1, "fw");
    scene.paths.follow([2, 0, 1].map(address).into_iter());
    assert_eq!(
        [0, 2].map(|path| scene.state(1, path)),
        [PathState::NoAnswer, PathState::Untested]
    );
    scene.paths.follow([address(0)].into_iter());
    assert_eq!(scene.better(1, 1), None, "the only connection stays");
    scene.test(2, "w");
    assert_eq!(scene.better(2, 1), Some(route(0, false)));
}
