//! Encodes the node's metrics. They keep their names and labels, so that dashboards and alerts work with
//! both ways of collecting them.

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Gauge, Histogram, HistogramDataPoint, Metric, NumberDataPoint, Sum,
};
use prometheus::proto::{Metric as Series, MetricType};
use raftgate_base::time;

use super::export::Record;
use super::values::{nanos, text};
use crate::Metrics;

/// The number of series in one record, so that a family with many routes can fill several messages.
const SERIES_MAX: usize = 500;

/// The period that the values cover.
#[derive(Clone, Copy)]
struct Period {
    start: u64,
    end: u64,
}

pub(super) fn encode(metrics: &Metrics) -> Vec<Record> {
    let families = metrics.gather_sampled();
    let period = Period {
        start: nanos(metrics.created),
        end: nanos(time::wall()),
    };
    let mut records = Vec::new();
    for family in &families {
        for series in family.get_metric().chunks(SERIES_MAX) {
            let metric = Metric {
                name: family.name().to_owned(),
                description: family.help().to_owned(),
                data: Some(period.data(family.get_field_type(), series)),
                ..Metric::default()
            };
            records.push(Record {
                count: series.len() as u64,
                ..Record::of(&metric)
            });
        }
    }
    records
}

fn labels(series: &Series) -> Vec<KeyValue> {
    let labels = series.get_label().iter();
    labels
        .map(|label| text(label.name(), label.value()))
        .collect()
}

impl Period {
    fn data(self, kind: MetricType, series: &[Series]) -> Data {
        let aggregation_temporality = AggregationTemporality::Cumulative.into();
        let numbers = |read: fn(&Series) -> f64| {
            let point = |series| NumberDataPoint {
                attributes: labels(series),
                start_time_unix_nano: self.start,
                time_unix_nano: self.end,
                value: Some(Value::AsDouble(read(series))),
                ..NumberDataPoint::default()
            };
            series.iter().map(point).collect()
        };
        match kind {
            MetricType::COUNTER => Data::Sum(Sum {
                data_points: numbers(|series| series.get_counter().get_value()),
                aggregation_temporality,
                is_monotonic: true,
            }),
            MetricType::HISTOGRAM => Data::Histogram(Histogram {
                data_points: series.iter().map(|series| self.histogram(series)).collect(),
                aggregation_temporality,
            }),
            _ => Data::Gauge(Gauge {
                data_points: numbers(|series| series.get_gauge().get_value()),
            }),
        }
    }

    /// Converts a histogram. Prometheus adds the lower buckets to each, and OTLP does not.
    fn histogram(self, series: &Series) -> HistogramDataPoint {
        let histogram = series.get_histogram();
        let buckets = histogram.get_bucket();
        let count = histogram.get_sample_count();
        let totals = buckets.iter().map(|bucket| bucket.cumulative_count());
        let mut below = 0;
        let own_count = |total: u64| total.saturating_sub(std::mem::replace(&mut below, total));
        HistogramDataPoint {
            attributes: labels(series),
            start_time_unix_nano: self.start,
            time_unix_nano: self.end,
            count,
            sum: Some(histogram.get_sample_sum()),
            bucket_counts: totals.chain([count]).map(own_count).collect(),
            explicit_bounds: buckets.iter().map(|bucket| bucket.upper_bound()).collect(),
            ..HistogramDataPoint::default()
        }
    }
}
