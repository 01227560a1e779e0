//! The commands that show the traffic and the state of all nodes, and that invalidate caches and sessions.

pub(crate) mod blocks;
pub(crate) mod callers;
pub(crate) mod describe;
pub(crate) mod explain;
pub(crate) mod invalidations;
pub(crate) mod requests;
pub(crate) mod status;
pub(crate) mod tail;
pub(crate) mod top;
pub(crate) mod usage;
pub(crate) mod watch;

use raftgate_api::{Figures, MissingNode};

use crate::client::with_query;
use crate::configure::stored::segment;
use crate::output::print::warning;

/// The headings of [`figure_cells`].
const FIGURE_HEADINGS: [&str; 5] = ["REQUESTS/S", "4XX", "5XX", "P50", "P99"];

fn figure_cells(figures: Option<&Figures>) -> [String; 5] {
    let cells = [
        figures.map(|it| format!("{:.1}", it.rate)),
        figures
            .filter(|it| !it.client_error_share.is_nan())
            .map(|figures| {
                share_cell(figures.client_error_share, figures.client_errors_of_gateway)
            }),
        figures.map(|figures| share_cell(figures.error_share, figures.errors_of_gateway)),
        figures.and_then(|it| it.p50).map(milliseconds),
        figures.and_then(|it| it.p99).map(milliseconds),
    ];
    cells.map(crate::output::print::or_dash)
}

/// Formats a share of errors, and names their origin.
fn share_cell(share: f64, part_of_gateway: Option<f64>) -> String {
    let origin = match part_of_gateway {
        None => "",
        Some(0.9..) => " gateway",
        Some(..=0.1) => " backend",
        Some(_) => " both",
    };
    format!("{:.1}%{origin}", share * 100.0)
}

fn milliseconds(seconds: f64) -> String {
    match seconds {
        // A quantile is at most the last bound.
        _ if raftgate_observe::BUCKET_BOUNDS.last() == Some(&seconds) => {
            format!(">{seconds}s")
        }
        10.0.. => format!("{seconds:.1}s"),
        _ => format!("{:.1}ms", seconds * 1000.0),
    }
}

fn warn_missing(missing: &[MissingNode]) {
    for node in missing {
        warning(&format!(
            "node {} is not included: {}",
            node.id, node.reason
        ));
    }
}

/// Appends the parameters that have a value to `path`.
fn with_parameters(path: &str, parameters: &[(&str, Option<String>)]) -> String {
    let pair = |(name, value): &(&str, Option<String>)| {
        Some(format!("{name}={}", segment(value.as_ref()?)))
    };
    let pairs: Vec<String> = parameters.iter().filter_map(pair).collect();
    with_query(path, &[], &pairs)
}

/// Escapes control characters, so that a client of the proxy cannot send commands to the terminal.
pub(crate) fn printable(text: &str) -> String {
    let reorders = |c| matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let escape = |c: char| {
        if c.is_control() || reorders(c) {
            c.escape_default().collect()
        } else {
            c.to_string()
        }
    };
    text.chars().map(escape).collect()
}
