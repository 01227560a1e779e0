//! The global `url`, and the methods that read a request's query and cookies.

use std::collections::BTreeMap;

use mlua::{Error, Lua, LuaString, Result, Table, Variadic};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use raftgate_model::cookies;
use raftgate_model::query::{byte_pairs, decoded};

use super::{Object, This};
use crate::job::Job;
use crate::message::Start;

/// The characters that are encoded: all but the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// The maximum length of a text, because these functions cannot be interrupted.
const TEXT_BYTES_MAX: usize = 1024 * 1024;
/// The maximum number of values that one name can have.
const VALUES_MAX: usize = 100;

fn bounded(text: &[u8]) -> Result<&[u8]> {
    match text.len() > TEXT_BYTES_MAX {
        true => Err(Error::runtime(
            "the functions of `url` accept at most 1 MiB",
        )),
        false => Ok(text),
    }
}

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let encode = |_: &Lua, text: LuaString| {
        Ok(percent_encode(bounded(&text.as_bytes())?, RESERVED).to_string())
    };
    let decode = |lua: &Lua, text: LuaString| {
        lua.create_string(Vec::from_iter(percent_decode(bounded(&text.as_bytes())?)))
    };
    lua.create_table_from([
        ("encode", lua.create_function(encode)?),
        ("decode", lua.create_function(decode)?),
        ("parseQuery", lua.create_function(parse_query)?),
        ("buildQuery", lua.create_function(build_query)?),
    ])
}

/// Returns the first value of each name.
fn parse_query(lua: &Lua, text: LuaString) -> Result<Table> {
    let table = lua.create_table()?;
    let text = text.as_bytes();
    for (name, value) in byte_pairs(bounded(text.strip_prefix(b"?").unwrap_or(&text))?) {
        let name = lua.create_string(decoded(name))?;
        if !table.contains_key(&name)? {
            table.raw_set(name, lua.create_string(decoded(value))?)?;
        }
    }
    Ok(table)
}

fn build_query(_: &Lua, table: Table) -> Result<String> {
    let mut sorted = BTreeMap::new();
    let mut length = 0;
    for pair in table.pairs::<LuaString, LuaString>() {
        let [name, value] = <[_; 2]>::from(pair?).map(|it| it.as_bytes());
        length += name.len() + value.len() + 2;
        if length > TEXT_BYTES_MAX {
            return Err(Error::runtime("a query can have at most 1 MiB"));
        }
        let [name, value] = [&name, &value].map(|it| percent_encode(it, RESERVED).to_string());
        sorted.insert(name, value);
    }
    let pairs = sorted
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"));
    Ok(Vec::from_iter(pairs).join("&"))
}

/// Returns all values, or one `nil`, so that a guard can notice a second value.
fn returned<T: AsRef<[u8]>>(
    lua: &Lua,
    values: impl Iterator<Item = T>,
) -> Result<Variadic<Option<LuaString>>> {
    let values = values
        .take(VALUES_MAX)
        .map(|it| lua.create_string(it).map(Some));
    let mut values: Variadic<_> = values.collect::<Result<_>>()?;
    if values.is_empty() {
        values.push(None);
    }
    Ok(values)
}

fn query_of(job: &Job) -> Result<&str> {
    match &job.message.start {
        Start::Request(_, target) => Ok(target.query().unwrap_or_default()),
        Start::Response(_) => Err(Error::runtime(
            "query() and cookie() work only in envoy_on_request; keep the value in \
             dynamicMetadata()",
        )),
    }
}

pub(super) fn install(handle: &Object<'_>) -> Result<()> {
    handle.add("query", |lua, job, (_, wanted): (This, LuaString)| {
        let found =
            byte_pairs(query_of(job)?.as_bytes()).filter(|(name, _)| wanted == decoded(name));
        returned(lua, found.map(|(_, value)| decoded(value)))
    })?;
    handle.add("cookie", |lua, job, (_, wanted): (This, LuaString)| {
        query_of(job)?;
        job.message.note_read(b"cookie");
        let lines = job.message.values("cookie", &job.facts);
        let cookies = lines.into_iter().flat_map(cookies::pairs);
        let found = cookies.filter(|(name, _)| wanted == *name);
        returned(lua, found.map(|(_, value)| value))
    })
}
