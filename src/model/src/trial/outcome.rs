//! The outcome of a request, and the comparison of two groups of such outcomes.
//!
//! Trials and revisions share this. A media type or a delay is bad only next to a control group, so
//! nodes count plain [`Outcome`]s, and the norm is derived from the sum of their counts.

use std::ops::AddAssign;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::counts::{Class, Response};

/// The number of a delay's steps in which it doubles.
const DELAY_STEPS: f64 = 3.0;
/// The delay of the first step. Shorter ones count as equal.
const DELAY_MILLIS_MIN: f64 = 25.0;

/// A class of media types.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Media {
    /// HTML that the client has asked for.
    Page,
    /// Other HTML.
    Html,
    /// JSON, XML or gRPC.
    Data,
    /// A script, a style sheet, an image, a sound, a video or a font.
    Asset,
    /// An event stream or a WebSocket.
    Stream,
    /// Any other type.
    Other,
}

impl Media {
    /// Returns true if a client that is used to `usual` cannot use this type. The reverse is often a repair.
    pub fn disappoints(self, usual: Media) -> bool {
        match (usual, self) {
            (Media::Html, _) | (_, Media::Page) | (Media::Page, Media::Html) => false,
            (Media::Other, own) => own == Media::Html,
            _ => usual != self,
        }
    }

    /// Classifies the value of `Content-Type`.
    pub fn of(content_type: &str) -> Media {
        let name = content_type
            .split(';')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let classes: [(Media, &[&str]); 4] = [
            (Media::Html, &["html"]),
            (
                Media::Asset,
                &[
                    "script", "css", "wasm", "image/", "audio/", "video/", "font",
                ],
            ),
            (Media::Data, &["json", "xml", "grpc"]),
            (Media::Stream, &["event-stream"]),
        ];
        // For such short texts, `str::contains` spends most of its time on preparations.
        let has = |part: &&str| {
            let part = part.as_bytes();
            let mut windows = name.as_bytes().windows(part.len());
            windows.any(|window| window[0] == part[0] && window == part)
        };
        let class = classes.iter().find(|(_, parts)| parts.iter().any(has));
        class.map_or(Media::Other, |(media, _)| *media)
    }
}

/// The origin of a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sender {
    /// A backend, a file or the cache.
    #[default]
    Backend,
    /// The gateway itself.
    Gateway,
    /// A guard.
    Policy,
}

/// The result of one request or connection. Members of different versions exchange it as JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// The status, or the way in which there was none.
    #[serde(skip_serializing_if = "is_default")]
    pub response: Response,
    /// The origin of the response.
    #[serde(skip_serializing_if = "is_default")]
    pub sender: Sender,
    /// The media type of a success.
    #[serde(skip_serializing_if = "is_default")]
    pub media: Option<Media>,
    /// The time until the headers, from [`Outcome::delay_of`].
    #[serde(skip_serializing_if = "is_default")]
    pub delay: u8,
    /// Whether a browser would hide the response from the page that has requested it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_unshared: bool,
    /// Whether an attempt has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub is_retried: bool,
    /// Whether the route and the service differ from those of the control group.
    #[serde(skip_serializing_if = "is_default")]
    pub is_moved: bool,
    /// Whether a cache has lacked the response. Its delay is compared only with that of other misses.
    #[serde(skip_serializing_if = "is_default")]
    pub is_miss: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Outcome {
    /// Returns the step of a delay on a logarithmic scale.
    pub fn delay_of(time: Duration) -> u8 {
        ((time.as_secs_f64() * 1000.0 / DELAY_MILLIS_MIN).log2() * DELAY_STEPS).round() as u8
    }

    /// Returns true if the response is complete, and its status is below 400.
    pub fn is_success(&self) -> bool {
        matches!(
            self.response,
            Response::GOOD | Response::LATE | Response(300..400)
        )
    }

    /// Returns the time until the response headers, in milliseconds.
    pub fn millis(&self) -> f64 {
        DELAY_MILLIS_MIN * (f64::from(self.delay) / DELAY_STEPS).exp2()
    }
}

/// The number of requests with each outcome.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Outcomes(Vec<(Outcome, u64)>);

impl Outcomes {
    /// Adds requests, or removes them if `count` is negative.
    pub fn add(&mut self, outcome: Outcome, count: i64) {
        match self.0.iter_mut().find(|(known, _)| *known == outcome) {
            Some((_, sum)) => *sum = sum.saturating_add_signed(count),
            None => self
                .0
                .extend(u64::try_from(count).map(|count| (outcome, count))),
        }
    }

    /// Returns the outcomes with their numbers.
    pub fn iter(&self) -> impl Iterator<Item = (Outcome, u64)> {
        self.0.iter().copied().filter(|(_, count)| *count > 0)
    }

    /// Returns the number of all requests.
    pub fn requests(&self) -> f64 {
        self.share(|_| true).all
    }

    /// Returns the share of the requests whose outcome passes `test`.
    pub fn share(&self, test: impl Fn(&Outcome) -> bool) -> Share {
        let shares = self.iter().map(|(outcome, count)| Share {
            part: if test(&outcome) { count as f64 } else { 0.0 },
            all: count as f64,
        });
        shares.sum()
    }

    /// Returns the memory on the heap.
    pub fn byte_count(&self) -> usize {
        self.0.capacity() * size_of::<(Outcome, u64)>()
    }
}

impl AddAssign<&Outcomes> for Outcomes {
    fn add_assign(&mut self, other: &Outcomes) {
        other
            .iter()
            .for_each(|(outcome, count)| self.add(outcome, count.cast_signed()));
    }
}

impl FromIterator<Outcome> for Outcomes {
    fn from_iter<I: IntoIterator<Item = Outcome>>(all: I) -> Outcomes {
        let mut outcomes = Outcomes::default();
        all.into_iter().for_each(|outcome| outcomes.add(outcome, 1));
        outcomes
    }
}

/// A part of a group's requests.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Share {
    /// The requests in the part.
    pub part: f64,
    /// All requests.
    pub all: f64,
}

impl Share {
    /// Returns the share from 0 to 1, which is 0 without requests.
    pub fn value(self) -> f64 {
        self.part / self.all.max(1.0)
    }

    /// Returns the standard deviations by which this share exceeds `other`. This is a likelihood ratio
    /// test, which stays reliable for small and unequal groups.
    pub fn deviations_above(self, other: Share) -> f64 {
        let likelihood = |share: Share| -> f64 {
            let counts = [share.part, share.all - share.part]
                .into_iter()
                .filter(|count| *count > 0.0);
            counts.map(|count| count * (count / share.all).ln()).sum()
        };
        let ratio =
            likelihood(self) + likelihood(other) - likelihood([self, other].into_iter().sum());
        (2.0 * ratio)
            .max(0.0)
            .sqrt()
            .copysign(self.value() - other.value())
    }
}

impl std::iter::Sum for Share {
    fn sum<I: Iterator<Item = Share>>(shares: I) -> Share {
        shares.fold(Share::default(), |sum, share| Share {
            part: sum.part + share.part,
            all: sum.all + share.all,
        })
    }
}

/// A way in which an outcome can be bad, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// A connection that ends before its first request.
    Unconnected,
    /// A body, stream or WebSocket that is broken off.
    Broken,
    /// An error or a redirect.
    Status(Class),
    /// A success with an unusual media type.
    OtherMedia,
    /// A success that CORS hides.
    Unshared,
    /// Headers that take three times as long as usual, and 200 ms longer.
    Slow,
    /// A success after a failed attempt.
    Retried,
    /// A success from another route and service.
    Moved,
}

impl Symptom {
    /// Returns false if the client may have got what it wanted.
    pub fn is_harm(self) -> bool {
        self < Symptom::Retried
    }

    /// Describes requests with this symptom, of which `example` is one, as in `get 404`.
    pub fn describe(self, example: &Outcome) -> String {
        let text = match self {
            // Only a gRPC call starts like a success, with a media type, and ends with such a status.
            Symptom::Status(Class::ServerError) if example.media.is_some() => {
                return format!("get a gRPC error that counts as {}", example.response.0);
            }
            Symptom::Status(_) => return format!("get {}", example.response.0),
            Symptom::Slow => {
                return format!("get a slow response ({:.1}s)", example.millis() / 1000.0);
            }
            Symptom::Unconnected if example.response == Response::REFUSED => {
                "find their port closed"
            }
            Symptom::Unconnected => "end before their first request",
            Symptom::Broken => "get a broken response",
            Symptom::OtherMedia if example.media == Some(Media::Html) => {
                "get HTML instead of their usual media type"
            }
            Symptom::OtherMedia => "get another media type",
            Symptom::Unshared => "get a response that browsers discard (CORS)",
            Symptom::Retried => "succeed only after a retry",
            Symptom::Moved => "go to another route",
        };
        text.to_owned()
    }
}
