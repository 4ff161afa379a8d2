//! Helpers that encode gauges and counters whose values are read from the node at scrape time.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeMetric as _, MetricEncoder,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// The response to one scrape. Metrics are appended to it one after another.
pub(super) struct Page<'a>(pub(super) DescriptorEncoder<'a>);

/// A label's name and value.
type Label = (&'static str, String);

impl Page<'_> {
    pub(super) fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl EncodeGaugeValue,
    ) -> fmt::Result {
        ConstGauge::new(value).encode(self.begin(name, help, None, MetricType::Gauge)?)
    }

    pub(super) fn bytes(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        let encoder = self.begin(name, help, Some(&Unit::Bytes), MetricType::Gauge)?;
        ConstGauge::new(value).encode(encoder)
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) -> fmt::Result {
        ConstCounter::new(value).encode(self.begin(name, help, None, MetricType::Counter)?)
    }

    /// Writes a gauge with one line per label set.
    pub(super) fn gauge_by<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([Label; N], u64)>,
    ) -> fmt::Result {
        lines_of(self.begin(name, help, None, MetricType::Gauge)?, lines)
    }

    /// Like [`Page::gauge_by`], but for values in bytes.
    pub(super) fn bytes_by<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([Label; N], u64)>,
    ) -> fmt::Result {
        lines_of(self.begin(name, help, Some(&Unit::Bytes), MetricType::Gauge)?, lines)
    }

    /// Like [`Page::gauge_by`], for counters.
    pub(super) fn counters_by<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([Label; N], u64)>,
    ) -> fmt::Result {
        let mut family = self.begin(name, help, None, MetricType::Counter)?;
        for (labels, value) in lines {
            ConstCounter::new(value).encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }

    /// Like [`Page::gauge_by`], but for values in seconds.
    pub(super) fn seconds_by<const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        lines: impl IntoIterator<Item = ([Label; N], Duration)>,
    ) -> fmt::Result {
        let lines = lines.into_iter().map(|(labels, time)| (labels, time.as_secs_f64()));
        lines_of(self.begin(name, help, Some(&Unit::Seconds), MetricType::Gauge)?, lines)
    }

    fn begin<'s>(
        &'s mut self,
        name: &'s str,
        help: &str,
        unit: Option<&'s Unit>,
        kind: MetricType,
    ) -> Result<MetricEncoder<'s>, fmt::Error> {
        // End the help text with a full stop, as the registry does for its own metrics.
        self.0.encode_descriptor(name, &format!("{help}."), unit, kind)
    }
}

fn lines_of<const N: usize, V: EncodeGaugeValue>(
    mut family: MetricEncoder<'_>,
    lines: impl IntoIterator<Item = ([Label; N], V)>,
) -> fmt::Result {
    for (labels, value) in lines {
        ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
    }
    Ok(())
}
