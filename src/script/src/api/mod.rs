//! The functions that a script can call.
//!
//! The handle and its objects have no state of their own, and always refer to the running job. A script
//! that keeps one in a global can therefore reach no other exchange.

mod calls;
mod crypto;
mod json;
mod url;

use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Error, FromLuaMulti, IntoLuaMulti, Lua, LuaString, Result, Table, Value};
use raftgate_model::Timestamp;
use raftgate_model::spec::{SCRIPT_BODY_BYTES_MAX, Script, Secret};

use crate::engine::CPU_TIME_MAX;
use crate::job::{Job, Step, printable};
use crate::message::Start;

/// The number of bytes that a script can add to the headers and metadata of one exchange.
const ADDED_BYTES_MAX: usize = 64 * 1024;
/// The size that is counted for each header and entry, in addition to its text.
const ENTRY_BYTES: usize = 32;
/// The number of lines that one step can log.
const LOGS_MAX: usize = 16;

/// The methods of the handle and of its objects.
pub(crate) const METHODS: [&str; 40] = [
    "add",
    "base64Escape",
    "body",
    "caller",
    "connection",
    "cookie",
    "dnsSansPeerCertificate",
    "downstreamDirectRemoteAddress",
    "downstreamRemoteAddress",
    "downstreamSslConnection",
    "dynamicMetadata",
    "get",
    "getAtIndex",
    "getBytes",
    "getNumValues",
    "headers",
    "httpCall",
    "length",
    "logCritical",
    "logDebug",
    "logErr",
    "logInfo",
    "logTrace",
    "logWarn",
    "peerCertificatePresented",
    "peerCertificateValidated",
    "protocol",
    "query",
    "remove",
    "replace",
    "respond",
    "routeName",
    "set",
    "setBytes",
    "sha256PeerCertificateDigest",
    "ssl",
    "streamInfo",
    "subjectPeerCertificate",
    "timestamp",
    "uriSanPeerCertificate",
];

/// The job that is running.
pub(crate) type Current = Rc<RefCell<Option<Box<Job>>>>;

/// A table of functions that work on the running job.
struct Object<'a> {
    lua: &'a Lua,
    current: &'a Current,
    table: Table,
}

impl<'a> Object<'a> {
    fn new(lua: &'a Lua, current: &'a Current) -> Result<Object<'a>> {
        Ok(Object {
            lua,
            current,
            table: lua.create_table()?,
        })
    }

    fn add<A: FromLuaMulti, R: IntoLuaMulti>(
        &self,
        name: &str,
        function: impl Fn(&Lua, &mut Job, A) -> Result<R> + 'static,
    ) -> Result<()> {
        let current = Rc::clone(self.current);
        let function = self.lua.create_function(move |lua, arguments| {
            let mut job = current.try_borrow_mut().map_err(Error::runtime)?;
            let job = job
                .as_mut()
                .ok_or_else(|| Error::runtime("this function works only during a request"))?;
            function(lua, job, arguments)
        })?;
        self.table.raw_set(name, function)
    }
}

/// The first argument of a method.
type This = Table;

/// Defines the globals, and returns the handle that the script's functions receive.
pub(crate) fn install(lua: &Lua, current: &Current, script: &Script) -> Result<Table> {
    static PRELUDE: OnceLock<Vec<u8>> = OnceLock::new();
    let globals = lua.globals();
    globals.raw_set("json", json::install(lua)?)?;
    globals.raw_set("crypto", crypto::library(lua)?)?;
    globals.raw_set("url", url::library(lua)?)?;
    let config = script
        .config
        .iter()
        .map(|(name, value)| Ok((name.as_str(), json::from_value(lua, value)?)));
    globals.raw_set(
        "config",
        lua.create_table_from(config.collect::<Result<Vec<_>>>()?)?,
    )?;
    let secrets = script.secrets.iter().map(|(name, secret)| match secret {
        Secret::Plain(text) => Ok((name.as_str(), text.as_str())),
        _ => Err(Error::runtime(format!(
            "the secret {name:?} cannot be decrypted here; use a file that has its text or \
             `fromEnv`"
        ))),
    });
    globals.raw_set(
        "secrets",
        lua.create_table_from(secrets.collect::<Result<Vec<_>>>()?)?,
    )?;

    let object = || Object::new(lua, current);
    let handle = object()?;
    handle.add("caller", |lua, job, ()| {
        job.facts
            .caller
            .as_ref()
            .map(|it| json::from_value(lua, it))
            .transpose()
    })?;
    handle.add("timestamp", |_, _, ()| {
        Ok(Timestamp::of(SystemTime::now()).0 as f64)
    })?;
    handle.add("base64Escape", |_, _, (_, text): (This, LuaString)| {
        Ok(STANDARD.encode(text.as_bytes()))
    })?;
    url::install(&handle)?;

    let private = object()?;
    private.table.raw_set("ssl", certificate(object()?)?)?;
    private.add("isSecured", |_, job, ()| {
        Ok(job.facts.is_https || job.facts.certificate.is_some())
    })?;
    private.table.raw_set("headers", headers(object()?)?)?;
    private.table.raw_set("buffer", buffer(object()?)?)?;
    private
        .table
        .raw_set("streamInfo", stream_info(object()?)?)?;
    private.table.raw_set("metadata", metadata(object()?)?)?;
    // A script with a raised limit has its own thread, so a long search stalls no other.
    let search_max = if script.cpu_limit > Some(CPU_TIME_MAX) {
        2_u32.pow(31)
    } else {
        2_u32.pow(28)
    };
    private.table.raw_set("searchMax", f64::from(search_max))?;
    private.add("needBody", |_, job, ()| need_body(job))?;
    private.add("headerList", |lua, job, ()| header_list(lua, job))?;
    private.add("log", |_, job, (level, text): (String, LuaString)| {
        if job.logs.len() < LOGS_MAX {
            job.logs
                .push((level, printable(&job.script, &text.to_string_lossy())));
        }
        Ok(())
    })?;
    calls::install(&private)?;

    // Without lines, the prelude adds no position to errors.
    let compile = || {
        Compiler::new()
            .set_debug_level(0)
            .compile(include_str!("prelude.luau"))
            .expect("a valid prelude")
    };
    let prelude = lua
        .load(&PRELUDE.get_or_init(compile)[..])
        .set_mode(ChunkMode::Binary)
        .set_name("=prelude");
    prelude.call::<()>((&handle.table, private.table))?;
    Ok(handle.table)
}

/// Counts bytes that the gateway keeps for a script.
fn count(job: &mut Job, bytes: usize) -> Result<()> {
    job.added_bytes += bytes + ENTRY_BYTES;
    match job.added_bytes > ADDED_BYTES_MAX {
        true => Err(Error::runtime(
            "a script can add at most 64 KiB of headers and metadata",
        )),
        false => Ok(()),
    }
}

fn values<'a>(job: &'a mut Job, name: &LuaString) -> Vec<&'a [u8]> {
    job.message.note_read(&name.as_bytes());
    let job = &*job;
    name.to_str()
        .map(|name| job.message.values(&name, &job.facts))
        .unwrap_or_default()
}

fn change(
    job: &mut Job,
    name: &LuaString,
    value: Option<&LuaString>,
    keeps_old: bool,
) -> Result<()> {
    let (name, value) = (name.as_bytes(), value.map(LuaString::as_bytes));
    count(job, name.len() + value.as_ref().map_or(0, |it| it.len()))?;
    job.message
        .change(&name, value.as_deref(), keeps_old, &job.facts)
        .map_err(Error::runtime)
}

fn headers(object: Object<'_>) -> Result<Table> {
    object.add("get", |lua, job, (_, name): (This, LuaString)| {
        let values = values(job, &name);
        (!values.is_empty())
            .then(|| lua.create_string(values.join(&b',')))
            .transpose()
    })?;
    object.add(
        "getAtIndex",
        |lua, job, (_, name, index): (This, LuaString, i64)| {
            let values = values(job, &name);
            let value = usize::try_from(index)
                .ok()
                .and_then(|index| values.get(index));
            value.map(|it| lua.create_string(it)).transpose()
        },
    )?;
    object.add("getNumValues", |_, job, (_, name): (This, LuaString)| {
        Ok(values(job, &name).len())
    })?;
    object.add(
        "add",
        |_, job, (_, name, value): (This, LuaString, LuaString)| {
            change(job, &name, Some(&value), true)
        },
    )?;
    object.add(
        "replace",
        |_, job, (_, name, value): (This, LuaString, LuaString)| {
            change(job, &name, Some(&value), false)
        },
    )?;
    object.add("remove", |_, job, (_, name): (This, LuaString)| {
        change(job, &name, None, false)
    })?;
    Ok(object.table)
}

/// Returns the names and values of all headers, alternating.
fn header_list(lua: &Lua, job: &mut Job) -> Result<Table> {
    job.message.read = job.message.headers.keys().cloned().collect();
    let list = lua.create_table()?;
    for name in job.message.names() {
        for value in job.message.values(name, &job.facts) {
            list.raw_push(name)?;
            list.raw_push(lua.create_string(value)?)?;
        }
    }
    Ok(list)
}

/// Returns true if the script has to wait for the body.
fn need_body(job: &mut Job) -> Result<bool> {
    if job.script.body_bytes_max == 0 {
        return Err(Error::runtime(
            "body() needs `maxBody` in the policy's `script`",
        ));
    }
    if job.facts.is_grpc {
        return Err(Error::runtime("body() is not available for gRPC calls"));
    }
    let is_missing = job.message.body.is_none();
    if is_missing {
        job.pending.get_or_insert(Step::NeedsBody);
    }
    Ok(is_missing)
}

fn body(job: &Job) -> Result<&Bytes> {
    job.message
        .body
        .as_ref()
        .ok_or_else(|| Error::runtime("call body() first"))
}

fn copied(text: &LuaString) -> Result<Bytes> {
    match text.as_bytes() {
        bytes if bytes.len() > SCRIPT_BODY_BYTES_MAX => {
            Err(Error::runtime("a body can have at most 8 MiB"))
        }
        bytes => Ok(Bytes::copy_from_slice(&bytes)),
    }
}

fn buffer(object: Object<'_>) -> Result<Table> {
    object.add("length", |_, job, ()| Ok(body(job)?.len()))?;
    object.add(
        "getBytes",
        |lua, job, (_, start, length): (This, Option<usize>, Option<usize>)| {
            let rest = body(job)?.get(start.unwrap_or(0)..);
            let bytes = rest.and_then(|rest| rest.get(..length.unwrap_or(rest.len())));
            lua.create_string(bytes.ok_or_else(|| Error::runtime("the range is outside the body"))?)
        },
    )?;
    object.add("setBytes", |_, job, (_, text): (This, LuaString)| {
        body(job)?;
        if job.facts.is_upgrade && matches!(job.message.start, Start::Request(..)) {
            return Err(Error::runtime("a WebSocket's handshake cannot have a body"));
        }
        job.message.has_new_body = true;
        Ok(job.message.body.insert(copied(&text)?).len())
    })?;
    Ok(object.table)
}

fn stream_info(object: Object<'_>) -> Result<Table> {
    // Envoy's form has a port, which is 0 if it is not known.
    let address = |ip: Option<IpAddr>| {
        ip.map(|ip| SocketAddr::new(ip, 0).to_string())
            .unwrap_or_default()
    };
    object.add("protocol", |_, job, ()| Ok(job.facts.protocol))?;
    object.add("routeName", |_, job, ()| {
        Ok(job
            .facts
            .route
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default())
    })?;
    object.add("downstreamRemoteAddress", move |_, job, ()| {
        Ok(address(job.facts.client))
    })?;
    object.add("downstreamDirectRemoteAddress", move |_, job, ()| {
        Ok(address(job.facts.peer))
    })?;
    Ok(object.table)
}

/// Defines the methods of Envoy's SSL connection that describe the client's certificate.
fn certificate(object: Object<'_>) -> Result<Table> {
    let own = |job: &Job| job.facts.certificate.clone().unwrap_or_default();
    for name in ["peerCertificatePresented", "peerCertificateValidated"] {
        object.add(name, |_, job, ()| Ok(job.facts.certificate.is_some()))?;
    }
    object.add("subjectPeerCertificate", move |_, job, ()| {
        Ok(own(job).subject)
    })?;
    object.add("sha256PeerCertificateDigest", move |_, job, ()| {
        Ok(own(job).sha256)
    })?;
    object.add("uriSanPeerCertificate", move |_, job, ()| Ok(own(job).uris))?;
    object.add("dnsSansPeerCertificate", move |_, job, ()| {
        Ok(own(job).hosts)
    })?;
    Ok(object.table)
}

fn metadata(object: Object<'_>) -> Result<Table> {
    object.add(
        "set",
        |lua, job, (_, namespace, key, value): (This, String, String, Value)| {
            let value = (!value.is_nil())
                .then(|| json::encode(lua, &value))
                .transpose()?;
            count(
                job,
                namespace.len() + key.len() + value.as_ref().map_or(0, Vec::len),
            )?;
            let entries = job.metadata.entry(namespace).or_default();
            match value {
                Some(value) => entries.insert(key, value),
                None => entries.remove(&key),
            };
            Ok(())
        },
    )?;
    object.add("get", |lua, job, (_, namespace): (This, String)| {
        let Some(entries) = job.metadata.get(&namespace) else {
            return Ok(None);
        };
        let entries = entries
            .iter()
            .map(|(key, value)| Ok((key.as_str(), json::decode(lua, value)?)));
        lua.create_table_from(entries.collect::<Result<Vec<_>>>()?)
            .map(Some)
    })?;
    Ok(object.table)
}
