//! Fisher's exact test, which is valid for any number of requests.

use raftgate_model::trial::Share;

/// Returns ln(n!), by Stirling's series.
fn ln_factorial(n: f64) -> f64 {
    if n < 2.0 {
        return 0.0;
    }
    n * n.ln() - n + (std::f64::consts::TAU * n).ln() / 2.0 + 1.0 / (12.0 * n)
        - 1.0 / (360.0 * n.powi(3))
}

fn ln_choices(all: f64, part: f64) -> f64 {
    ln_factorial(all) - ln_factorial(part) - ln_factorial(all - part)
}

/// Returns the probability that `share` exceeds `other` this much by chance, or 1 if it does not exceed it.
pub(super) fn by_chance(share: Share, other: Share) -> f64 {
    if share.value() <= other.value() {
        return 1.0;
    }
    let bad = share.part + other.part.floor();
    let total = ln_choices(share.all + other.all, bad);
    let counts = (share.part as u64..=bad.min(share.all) as u64).map(|count| count as f64);
    let terms = counts.map(|count| {
        (ln_choices(share.all, count) + ln_choices(other.all, bad - count) - total).exp()
    });
    terms.take_while(|term| *term > 1e-15).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_equals_the_exact_fractions() {
        let share = |part, all| Share { part, all };
        for (after, before, expected) in [
            (share(8.0, 8.0), share(0.0, 8.0), 1.0 / 12_870.0),
            (share(3.0, 4.0), share(1.0, 4.0), 17.0 / 70.0),
            (share(5.0, 5.0), share(0.0, 0.0), 1.0),
        ] {
            assert!(
                (by_chance(after, before) / expected - 1.0).abs() < 1e-3,
                "{after:?}"
            );
        }
    }
}
