//! Tests of the translation, from objects to the responses that clients get.

mod cases;
mod changes;
mod guards;
mod world;
