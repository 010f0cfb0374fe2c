//! Measures how long each peer takes to acknowledge the Primary's records.
//!
//! Each turn that admits records adds a sample with the last sequence number and the time. The
//! sample is completed when the peer acknowledges that record. Nothing is allocated after startup.

use std::collections::VecDeque;

use replicator::types::{Epoch, NODES_MAX, Seq, Time};
use replicator::view::Acknowledged;

use crate::channel::meters::Meters;

/// The maximum number of pending samples for one peer. Further turns are not sampled.
const SAMPLES_MAX: usize = 64;

/// The pending latency samples of all peers, indexed by node id.
#[derive(Debug)]
pub struct Acknowledgements {
    epoch: Epoch,
    samples: [VecDeque<(Seq, Time)>; NODES_MAX],
}

impl Default for Acknowledgements {
    fn default() -> Self {
        Self {
            epoch: Epoch(0),
            samples: std::array::from_fn(|_| VecDeque::with_capacity(SAMPLES_MAX)),
        }
    }
}

impl Acknowledgements {
    /// Updates the samples at the end of a turn. `log` is `None` if this node is not Primary.
    pub fn turn_ended(&mut self, now: Time, log: Option<Acknowledged>, meters: &Meters) {
        let epoch = log.as_ref().map_or(Epoch(0), |log| log.epoch);
        if epoch != self.epoch {
            self.epoch = epoch;
            self.samples.iter_mut().for_each(VecDeque::clear);
        }
        let Some(log) = &log else { return };
        for (node, (samples, durable)) in self.samples.iter_mut().zip(&log.by).enumerate() {
            let Some(durable) = *durable else {
                samples.clear();
                continue;
            };
            while let Some(&(seq, at)) = samples.front().filter(|(seq, _)| *seq <= durable) {
                meters.peer(node).acknowledgement.observe(now.since(at));
                samples.pop_front();
                debug_assert!(seq <= log.admitted);
            }
            let sampled = samples.back().map_or(durable, |(seq, _)| *seq);
            if log.admitted > sampled && samples.len() < SAMPLES_MAX {
                samples.push_back((log.admitted, now));
            }
        }
    }

    /// Returns, for each peer, the time of its oldest unacknowledged sample, or `Time(0)` if there
    /// is none.
    pub fn waits_since(&self) -> [Time; NODES_MAX] {
        std::array::from_fn(|node| self.samples[node].front().map_or(Time(0), |(_, at)| *at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(admitted: u64, by_peer: Option<u64>) -> Option<Acknowledged> {
        let mut log = Acknowledged {
            epoch: Epoch(1),
            admitted: Seq(admitted),
            ..Acknowledged::default()
        };
        log.by[2] = by_peer.map(Seq);
        Some(log)
    }

    #[test]
    fn each_turn_is_timed_until_the_peer_acknowledges_it() {
        let (mut acks, meters) = (Acknowledgements::default(), Meters::default());
        let mut turn = |at, admitted, durable| {
            acks.turn_ended(Time(at), log(admitted, Some(durable)), &meters);
            acks.waits_since()[2].0
        };
        assert_eq!(turn(100, 5, 0), 100);
        assert_eq!(turn(200, 9, 4), 100);
        assert_eq!(turn(300, 9, 5), 200);
        assert_eq!(turn(350, 9, 9), 0);
        assert_eq!(turn(400, 9, 9), 0);
        let histogram = &meters.peer(2).acknowledgement;
        assert_eq!(histogram.buckets()[0], 2);
        assert_eq!(histogram.sum_nanos(), 200 + 150);
    }

    #[test]
    fn the_samples_of_a_silent_peer_are_bounded() {
        let (mut acks, meters) = (Acknowledgements::default(), Meters::default());
        for turn in 1..1000 {
            acks.turn_ended(Time(turn), log(turn, Some(0)), &meters);
        }
        assert_eq!(acks.samples[2].len(), SAMPLES_MAX);
        assert_eq!(acks.waits_since()[2], Time(1));
        // The samples of a disconnected peer are discarded, not counted.
        acks.turn_ended(Time(1000), log(1000, None), &meters);
        assert_eq!(acks.waits_since()[2], Time(0));
        assert_eq!(meters.peer(2).acknowledgement.sum_nanos(), 0);
    }
}
