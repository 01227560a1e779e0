//! Finds the cost of a call to a model as its bodies pass, in constant memory.
//!
//! | module | purpose |
//! |---|---|
//! | `paths` | reads JSON in pieces, and names each value by its path |
//! | `content` | tells JSON from other bodies, and media from text |
//! | `formats` | says what the providers' names and URLs mean |
//! | `prompt` | estimates a request, and asks for its usage |
//! | `usage` | reads the usage in a response |
//!
//! A usage does not count inside content, so neither generated text nor a tool's arguments can state one.

mod content;
mod formats;
mod paths;
mod prompt;
#[cfg(test)]
mod tests;
mod usage;

pub(crate) use self::formats::is_free;
pub(crate) use self::prompt::{ADDED_BYTES, Prompt, hide_added_event};
pub(crate) use self::usage::TokenScanner;

/// The usual length of a token in English text.
const BYTES_PER_TOKEN: u64 = 4;
