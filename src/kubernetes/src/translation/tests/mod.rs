//! Tests of the translation, from objects to the responses that clients get.

mod cases;
mod changes;
mod cluster;
mod guards;
mod named_guards;
mod outcomes;
mod sizes;
mod text;
mod world;
