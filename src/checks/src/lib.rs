//! The checks of a configuration and of its changes. This crate uses neither the network nor a clock.

pub mod judge;

use raftgate_model as model;
use raftgate_table as table;
