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
        };
        assert_eq!(bench.pass(1), []);
        bench
    }

    /// Returns a Primary of epoch 4 whose service runs.
    pub(crate) fn serving(kind: Kind) -> Self {
        let mut bench = Self::standby(kind);
        bench.begin_term("b");
        assert_eq!(bench.pass(301), [Action::Start(4)]);
        bench.pass_check();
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

    /// Takes a step for each millisecond. Returns the actions, without repetitions and the log.
    pub(crate) fn pass(&mut self, count_ms: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..count_ms {
            self.seen.now = self.seen.now.after(ms(1));
            if let Some(node) = self.seen.node.as_mut().filter(|_| self.answers) {
                node.at = self.seen.now;
            }
            let seen = self.seen.clone();
            self.seen.service.count = None;
            for action in self.machine.step(seen) {
                self.obey(&action);
                if !matches!(action, Action::Log(_)) && !actions.contains(&action) {
                    actions.push(action);
                }
            }
            (self.seen.service.end, self.seen.service.check) = (None, None);
            self.seen.reply = None;
        }
        actions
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
            Action::StartEarly(_) => service.run = Run::Started,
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
