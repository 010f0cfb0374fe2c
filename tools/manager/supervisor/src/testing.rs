//! A host with an obedient driver, for tests of single rules.

use std::time::Duration;

use crate::*;

pub(crate) const LEASE: Duration = Duration::from_secs(1);

pub(crate) fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Node `b`, with the peers `a` and `c`. Tests change `seen`, and let time pass.
pub(crate) struct Bench {
    pub(crate) machine: Supervisor,
    pub(crate) seen: Observation,
    /// Whether `repld` gives a new status for each step.
    pub(crate) answers: bool,
    log: Vec<String>,
}

pub(crate) fn settings(kind: Kind) -> Settings {
    Settings {
        name: "b".to_owned(),
        kind,
        lease: LEASE,
        start_delay: if kind == Kind::Declared {
            ms(0)
        } else {
            ms(300)
        },
        stop_timeout: ms(60_000),
        prefer: None,
        has_provider: false,
    }
}

impl Bench {
    /// Returns a healthy Secondary of `a`, in epoch 3.
    pub(crate) fn standby(kind: Kind) -> Self {
        let peer = |name: &str| Peer {
            name: name.to_owned(),
            is_connected: true,
            is_eligible: true,
            is_candidate: true,
            is_heir: true,
            durable_seq: Some(9),
            report: Some(PeerReport {
                gateway: Reach::Steady,
                ..PeerReport::default()
            }),
        };
        let node = NodeView {
            epoch: 3,
            primary: Some("a".to_owned()),
            lease_left: Some(LEASE),
            lease: LEASE,
            has_quorum: true,
            contact: Some(ms(99_000)),
            is_electable: true,
            is_up_to_date: true,
            is_ready: true,
            durable_seq: Some(9),
            write_leases: vec![WriteLease {
                volume: "data".to_owned(),
                number: 7,
                is_connected: true,
            }],
            peers: vec![peer("a"), peer("c")],
            ..NodeView::default()
        };
        let seen = Observation {
            now: Moment(ms(100_000)),
            node: Some(node),
            orders: Some(Orders::default()),
            ..Observation::default()
        };
        let mut bench = Self {
            machine: Supervisor::new(settings(kind), None),
            seen,
            answers: true,
            log: Vec::new(),
        };
        assert_eq!(bench.pass(1), []);
        bench
    }

    /// Returns a Primary of epoch 4 whose service runs.
    pub(crate) fn serving(kind: Kind) -> Self {
        let mut bench = Self::standby(kind);
        bench.begin_term("b");
        assert_eq!(bench.pass(301), [Action::Start(4)]);
        if kind == Kind::Declared {
            bench.pass_check();
        }
        bench.pass(1001);
        assert_eq!(bench.machine.report().phase, Phase::Running);
        bench
    }

    pub(crate) fn pass_check(&mut self) {
        self.seen.service.check = Some(Check {
            at: self.seen.now,
            ..Check::default()
        });
        self.pass(1);
    }

    pub(crate) fn node(&mut self) -> &mut NodeView {
        self.seen.node.as_mut().unwrap()
    }

    pub(crate) fn report_of(&mut self, peer: usize) -> &mut PeerReport {
        self.node().peers[peer].report.as_mut().unwrap()
    }

    pub(crate) fn begin_term(&mut self, primary: &str) {
        self.seen.is_promoting = false;
        let node = self.node();
        (node.epoch, node.lease_left) = (node.epoch + 1, Some(LEASE));
        (node.is_primary, node.primary) = (primary == "b", Some(primary.to_owned()));
    }

    /// Ends the term and its lease.
    pub(crate) fn end_term(&mut self) {
        let node = self.node();
        (node.is_primary, node.primary, node.lease_left) = (false, None, Some(ms(0)));
    }

    /// Lets time pass. Returns the actions, without repetitions and the log. The steps are 1 ms
    /// apart at both ends, where tests check exact times, and up to 100 ms in between.
    pub(crate) fn pass(&mut self, count_ms: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut passed_ms = 0;
        while passed_ms < count_ms {
            let step_ms = if passed_ms < 3 {
                1
            } else {
                (count_ms - passed_ms - 1).clamp(1, 100)
            };
            passed_ms += step_ms;
            self.freeze(step_ms);
            if let Some(node) = self.seen.node.as_mut().filter(|_| self.answers) {
                node.at = self.seen.now;
            }
            let seen = self.seen.clone();
            self.seen.service.count = None;
            let taken = self.machine.step(seen);
            self.machine.assert_deadline(&taken);
            for action in taken {
                self.obey(&action);
                if let Action::Log(line) | Action::Warn(line) = action {
                    self.log.push(line);
                } else if !actions.contains(&action) {
                    actions.push(action);
                }
            }
            (self.seen.service.end, self.seen.service.check) = (None, None);
            self.seen.reply = None;
        }
        actions
    }

    /// Lets time pass without a step.
    pub(crate) fn freeze(&mut self, count_ms: u64) {
        self.seen.now = self.seen.now.after(ms(count_ms));
    }

    /// Asserts that this time passes without an action. Returns those of the next millisecond.
    #[track_caller]
    pub(crate) fn after_quiet(&mut self, count_ms: u64) -> Vec<Action> {
        assert_eq!(self.pass(count_ms), []);
        self.pass(1)
    }

    /// Returns the number of lines in the log that contain `text`.
    pub(crate) fn logged(&self, text: &str) -> usize {
        self.log.iter().filter(|line| line.contains(text)).count()
    }

    pub(crate) fn report(&self) -> &Report {
        self.machine.report()
    }

    pub(crate) fn set_maintenance(&mut self, is_on: bool) {
        let switch = &mut self.seen.orders.as_mut().unwrap().maintenance;
        (switch.version, switch.is_on) = (switch.version + 1, is_on);
    }

    /// Runs `replctl service stop` or `start`.
    pub(crate) fn set_stopped(&mut self, is_on: bool) {
        let switch = &mut self.seen.orders.as_mut().unwrap().stopped;
        (switch.version, switch.is_on) = (switch.version + 1, is_on);
    }

    /// Plans a move in the current epoch.
    pub(crate) fn plan(&mut self, to: &str, has_begun: bool) {
        let (to, epoch) = (to.to_owned(), self.node().epoch);
        self.seen.planned = Some(Move {
            to,
            epoch,
            has_begun,
        });
    }

    /// Shows a reservation of the current epoch, for 5 s.
    pub(crate) fn reserve(&mut self) {
        let (epoch, until) = (self.node().epoch, self.seen.now.after(ms(5000)));
        self.seen.reservation = Some(Reservation { epoch, until });
    }

    /// Leaves a quarter of the lease, which no longer permits the service.
    pub(crate) fn miss_renewal(&mut self) {
        self.node().lease_left = Some(LEASE / 4);
    }

    fn obey(&mut self, action: &Action) {
        let service = &mut self.seen.service;
        match *action {
            Action::Start(epoch) => {
                (service.run, service.start_epoch) = (Run::Started, Some(epoch));
                service.claims = vec![Claim {
                    volume: "data".to_owned(),
                    number: Some(7),
                    reconnects: true,
                }];
                service.silence = Silence::Confirmed;
            }
            Action::Stop { .. } | Action::Discard(_) if service.run != Run::Stopped => {
                service.run = Run::Stopping
            }
            Action::Promote(_) => self.seen.is_promoting = true,
            _ => {}
        }
    }

    /// Returns the whole leases that pass before a request for promotion, if one comes within ten.
    pub(crate) fn leases_until_promotion(&mut self) -> Option<u32> {
        (0..10).find(|_| {
            self.pass(1000)
                .iter()
                .any(|action| matches!(action, Action::Promote(_)))
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.machine.exposure(), Exposure::Open(_))
    }

    /// Lets the service end by itself.
    pub(crate) fn fail(&mut self) {
        self.seen.service.end = Some(End {
            how: "exit status: 1".to_owned(),
            had_started: true,
        });
        self.seen.service.run = Run::Stopped;
    }
}
