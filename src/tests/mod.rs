//! Tests of the repository as a whole.

mod build_script;
mod conversions;
mod crash_points;
mod docs;
mod layers;
mod line_width;
