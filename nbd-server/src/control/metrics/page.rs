//! Helpers that write metric families to the encoder. A family's name ends with its unit, if it has
//! one, as on the page.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use data_path::channel::meters::{BUCKET_NANOS, Histogram};
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Unit;

/// The name and the value of a label.
pub(super) type Label<'a> = (&'static str, &'a str);

/// The value of a sample. Integers are kept exact.
#[derive(Clone, Copy)]
pub(super) enum Number {
    /// A count, or a boolean as 0 or 1.
    Integer(u64),
    /// A duration in seconds.
    Real(f64),
}

impl From<u64> for Number {
    fn from(number: u64) -> Self {
        Self::Integer(number)
    }
}

impl From<u32> for Number {
    fn from(number: u32) -> Self {
        Self::Integer(number.into())
    }
}

impl From<bool> for Number {
    fn from(is: bool) -> Self {
        Self::Integer(is.into())
    }
}

impl From<Duration> for Number {
    fn from(time: Duration) -> Self {
        Self::Real(time.as_secs_f64())
    }
}

/// The encoder of one metrics page.
pub(super) struct Page<'a>(pub(super) DescriptorEncoder<'a>);

/// The encoder appends the unit to the name by itself.
fn split_unit(name: &str) -> (&str, Option<Unit>) {
    match name.rsplit_once('_') {
        Some((stem, "bytes")) => (stem, Some(Unit::Bytes)),
        Some((stem, "seconds")) => (stem, Some(Unit::Seconds)),
        _ => (name, None),
    }
}

impl Page<'_> {
    fn numbers<'l, const N: usize>(
        &mut self,
        kind: MetricType,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'l>; N], impl Into<Number>)>,
    ) -> fmt::Result {
        let (name, unit) = split_unit(name);
        let mut family = self.0.encode_descriptor(name, help, unit.as_ref(), kind)?;
        for (labels, number) in samples {
            let mut sample = family.encode_family(&labels)?;
            let none = None::<&Exemplar<NoLabelSet, f64>>;
            match (kind, number.into()) {
                (MetricType::Counter, Number::Integer(n)) => sample.encode_counter(&n, none)?,
                (MetricType::Counter, Number::Real(n)) => sample.encode_counter(&n, none)?,
                (_, Number::Integer(n)) => sample.encode_gauge(&n)?,
                (_, Number::Real(n)) => sample.encode_gauge(&n)?,
            }
        }
        Ok(())
    }

    /// Writes a gauge without labels. An unknown value has no sample.
    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: Option<impl Into<Number>>,
    ) -> fmt::Result {
        self.gauges(name, help, value.map(|value| ([], value)))
    }

    pub(super) fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: Option<impl Into<Number>>,
    ) -> fmt::Result {
        self.counters(name, help, value.map(|value| ([], value)))
    }

    pub(super) fn gauges<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'l>; N], impl Into<Number>)>,
    ) -> fmt::Result {
        self.numbers(MetricType::Gauge, name, help, samples)
    }

    pub(super) fn counters<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'l>; N], impl Into<Number>)>,
    ) -> fmt::Result {
        self.numbers(MetricType::Counter, name, help, samples)
    }

    pub(super) fn durations<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = ([Label<'l>; N], &'l Histogram)>,
    ) -> fmt::Result {
        let (name, unit) = split_unit(name);
        let mut family =
            self.0
                .encode_descriptor(name, help, unit.as_ref(), MetricType::Histogram)?;
        let seconds = |nanos| Duration::from_nanos(nanos).as_secs_f64();
        for (labels, histogram) in samples {
            let counts = histogram.buckets();
            let ends = BUCKET_NANOS.iter().map(|&end| seconds(end));
            let buckets: Vec<_> = ends.chain([f64::INFINITY]).zip(counts).collect();
            family
                .encode_family(&labels)?
                .encode_histogram::<NoLabelSet>(
                    seconds(histogram.sum_nanos()),
                    counts.iter().sum(),
                    &buckets,
                    None,
                )?;
        }
        Ok(())
    }
}

/// Counts equal labels. The series `none` is always 0, so that sums over the metric are never empty.
pub(super) fn tally<'l, const N: usize>(
    keys: [&'static str; N],
    all: impl IntoIterator<Item = [&'l str; N]>,
) -> BTreeMap<[Label<'l>; N], u64> {
    let labels = |values: [&'l str; N]| std::array::from_fn(|at| (keys[at], values[at]));
    let mut counts = BTreeMap::from([(labels(["none"; N]), 0)]);
    for values in all {
        *counts.entry(labels(values)).or_default() += 1;
    }
    counts
}

/// Returns one sample for each word of a status type: 1 for the current word, 0 for the others.
macro_rules! one_of {
    ($kind:ty, $holds:expr, $key:literal) => {
        (<$kind>::ALL.iter()).map(|word| ([($key, word.as_str())], *word == $holds))
    };
}

/// Like `one_of!` for several volumes or peers, with a label that names each.
macro_rules! words_of {
    ($kind:ty, $things:expr, $label:literal, $field:ident, $key:literal) => {
        $things.iter().flat_map(|thing| {
            <$kind>::ALL.iter().map(move |word| {
                let is = *word == thing.$field;
                ([($label, thing.name.as_str()), ($key, word.as_str())], is)
            })
        })
    };
}

pub(super) use {one_of, words_of};
