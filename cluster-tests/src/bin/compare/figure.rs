//! One measured number, and how it is printed.

use std::time::Duration;

/// One number, such as a rate or a latency, measured on one cluster in one round of the benchmark.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) name: &'static str,
    pub(crate) value: f64,
    pub(crate) unit: Unit,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Unit {
    PerSecond,
    Micros,
    Millis,
    Seconds,
    MillisPerSecond,
    Mebibytes,
    Factor,
    Count,
}

impl Unit {
    pub(crate) fn figure(self, name: &'static str, value: f64) -> Figure {
        Figure { name, value, unit: self }
    }

    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Unit::PerSecond => format!("{value:.0}/s"),
            Unit::Micros => format!("{value:.0} µs"),
            Unit::Millis if value < 100.0 => format!("{value:.2} ms"),
            Unit::Millis => format!("{value:.0} ms"),
            Unit::Seconds if value < 10.0 => format!("{value:.2} s"),
            Unit::Seconds => format!("{value:.1} s"),
            Unit::MillisPerSecond => format!("{value:.1} ms/s"),
            Unit::Mebibytes => format!("{value:.0} MiB"),
            Unit::Factor => format!("{value:.2} ×"),
            Unit::Count => format!("{value:.0}"),
        }
    }
}

pub(crate) fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

pub(crate) fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Prints the median of the rounds' ratios, and their range if there are several.
pub(crate) fn show_ratios(mut ratios: Vec<f64>) -> String {
    ratios.sort_by(f64::total_cmp);
    let (lowest, highest, rounds) = (ratios[0], ratios[ratios.len() - 1], ratios.len());
    match median(ratios) {
        ratio if !ratio.is_finite() => "–".to_owned(),
        ratio if rounds == 1 || !(lowest + highest).is_finite() => format!("{ratio:.2}"),
        ratio => format!("{ratio:.2} ({lowest:.2} to {highest:.2})"),
    }
}

/// Returns the median. `values` must not be empty.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2])
}
