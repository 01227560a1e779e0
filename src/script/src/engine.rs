//! The Lua state of one script.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mlua::chunk::{ChunkMode, Compiler};
use mlua::{Function, Lua, LuaOptions, MultiValue, StdLib, Table, Thread, VmState};
use raftgate_model::spec::Script;

use crate::api::{self, Current};
use crate::budget::{Budget, Usage};
use crate::job::{Failure, Job, Step, printable};
use crate::message::Start;

/// The CPU time of one script for one exchange, unless its policy has `cpuLimit`.
pub(crate) const CPU_TIME_MAX: Duration = Duration::from_millis(10);
/// The CPU time of the statements outside the functions, which run once for each state.
const LOAD_TIME_MAX: Duration = Duration::from_millis(100);
pub(crate) const MEMORY_MAX: usize = 32 * 1024 * 1024;

/// The name of the source in Luau's messages.
const CHUNK: &str = "script";
const FUNCTIONS: [&str; 2] = ["envoy_on_request", "envoy_on_response"];
/// The libraries to which a script may add functions.
const OPEN_LIBRARIES: [&str; 2] = ["string", "table"];

/// The limit of the running step.
#[derive(Default)]
struct Watch {
    budget: RefCell<Option<Budget>>,
    /// The number of interrupts since the budget was spent.
    overruns: Cell<usize>,
    /// The line that was running then.
    line: Cell<Option<usize>>,
}

/// A loaded script. Its globals last as long as it does.
pub(crate) struct Engine {
    pub(crate) script: Arc<Script>,
    lua: Lua,
    current: Current,
    watch: Rc<Watch>,
    handle: Table,
    /// The function `debug.traceback`, which scripts lack.
    traceback: Function,
    /// The functions for requests and for responses.
    functions: [Option<Function>; 2],
    /// The CPU time in which the script was compiled, and its outer statements ran.
    pub(crate) load_time: Duration,
}

/// Returns the line of the script that is running.
fn running_line(lua: &Lua) -> Option<usize> {
    let line_at = |level| {
        lua.inspect_stack(level, |frame| {
            frame
                .current_line()
                .filter(|_| frame.source().short_src.as_deref() == Some(CHUNK))
        })
    };
    (0..16).map_while(line_at).flatten().next()
}

/// Splits a text of the form `script:LINE: REST`.
fn split_position(text: &str) -> Option<(usize, &str)> {
    let rest = text.trim_start().strip_prefix(CHUNK)?.strip_prefix(':')?;
    let after = rest.trim_start_matches(|it: char| it.is_ascii_digit());
    let line = rest[..rest.len() - after.len()].parse().ok()?;
    Some((line, after.trim_start_matches([':', ' '])))
}

fn first_line(traceback: &str) -> Option<usize> {
    traceback.lines().find_map(|it| Some(split_position(it)?.0))
}

fn failure(script: &Script, error: &mlua::Error) -> Failure {
    let mut cause = error;
    while let mlua::Error::CallbackError { cause: inner, .. } = cause {
        cause = inner;
    }
    let text = match cause {
        mlua::Error::SyntaxError { message, .. } | mlua::Error::RuntimeError(message) => {
            message.clone()
        }
        mlua::Error::MemoryError(_) => {
            format!("it needs more than {} MiB of memory", MEMORY_MAX >> 20)
        }
        mlua::Error::BadArgument { cause, .. } => match &**cause {
            mlua::Error::FromLuaConversionError { from, to, .. } => {
                format!("an argument must be a {}, but is {from}", to.to_lowercase())
            }
            other => other.to_string(),
        },
        other => other.to_string(),
    };
    let text = text.split("\nstack traceback:").next().unwrap_or_default();
    let of_traceback = || first_line(&error.to_string());
    let (line, message) = split_position(text)
        .map_or_else(|| (of_traceback(), text), |(line, rest)| (Some(line), rest));
    Failure {
        line,
        message: printable(script, message),
    }
}

impl Engine {
    /// Compiles the script, and runs the statements outside its functions.
    pub(crate) fn new(script: &Arc<Script>) -> Result<Engine, Failure> {
        let mut engine = Engine::empty(script).map_err(|error| failure(script, &error))?;
        let source = script.source.trim_start_matches('\u{feff}');
        if !source.contains(char::is_whitespace) && source.contains(".lua") {
            return Err(Failure::new(
                "this is a file's name, not a program; write `source: {fromFile: PATH}`",
            ));
        }
        let loading = Budget::new(Duration::ZERO);
        // Otherwise the compiler would keep calling a function that the script has replaced.
        let compiler = Compiler::new().set_mutable_globals(OPEN_LIBRARIES);
        let chunk = engine.lua.load(source).set_compiler(compiler);
        let chunk = chunk
            .set_name(format!("={CHUNK}"))
            .set_mode(ChunkMode::Text);
        let thread = chunk
            .into_function()
            .and_then(|it| engine.lua.create_thread(it))
            .map_err(|error| failure(script, &error))?;
        let limit = script.cpu_limit.unwrap_or_default().max(LOAD_TIME_MAX);
        engine.resume(&thread, MultiValue::new(), limit, limit).1?;
        engine.load_time = loading.used().total;
        engine.functions = FUNCTIONS.map(|name| engine.lua.globals().raw_get(name).ok());
        let globals = engine.lua.globals();
        let mut names = globals.pairs::<String, Function>().flatten();
        let is_misspelled = |name: &str| name.starts_with("envoy_on") && !FUNCTIONS.contains(&name);
        if let Some((name, _)) = names.find(|(name, _)| is_misspelled(name)) {
            let name = printable(script, &name);
            return Err(Failure::new(format!(
                "the gateway never calls {name}; name it envoy_on_request or envoy_on_response"
            )));
        }
        if engine.functions.iter().all(Option::is_none) {
            return Err(Failure::new(
                "it defines neither of the global functions envoy_on_request and envoy_on_response",
            ));
        }
        Ok(engine)
    }

    fn empty(script: &Arc<Script>) -> mlua::Result<Engine> {
        let libraries = StdLib::COROUTINE
            | StdLib::TABLE
            | StdLib::OS
            | StdLib::STRING
            | StdLib::UTF8
            | StdLib::BIT
            | StdLib::DEBUG
            | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let traceback = lua.globals().get::<Table>("debug")?.get("traceback")?;
        let current = Current::default();
        let handle = api::install(&lua, &current, script)?;
        lua.sandbox(true)?;
        for name in OPEN_LIBRARIES {
            lua.globals().get::<Table>(name)?.set_readonly(false);
        }
        lua.set_memory_limit(MEMORY_MAX)?;
        let watch = Rc::<Watch>::default();
        let watched = Rc::clone(&watch);
        lua.set_interrupt(move |lua| {
            if !watched
                .budget
                .borrow()
                .as_ref()
                .is_some_and(Budget::is_spent)
            {
                return Ok(VmState::Continue);
            }
            let earlier = watched.overruns.replace(watched.overruns.get() + 1);
            if earlier == 0 {
                watched.line.set(running_line(lua));
            }
            // `pcall` cannot catch a yield, but a pattern or a metamethod ignores it.
            match earlier % 2 {
                0 => Ok(VmState::Yield),
                _ => Err(mlua::Error::runtime("out of time")),
            }
        });
        Ok(Engine {
            script: Arc::clone(script),
            lua,
            current,
            watch,
            handle,
            traceback,
            functions: [None, None],
            load_time: Duration::ZERO,
        })
    }

    /// Returns the globals of the loaded script.
    pub(crate) fn globals(&self) -> Table {
        self.lua.globals()
    }

    /// Returns the memory in use. Above `collect_above`, garbage is freed first.
    pub(crate) fn memory(&self, collect_above: usize) -> usize {
        if self.lua.used_memory() > collect_above {
            drop(self.lua.gc_collect());
        }
        self.lua.used_memory()
    }

    /// Runs a coroutine for at most `left` of its `total` time, and returns the time that it used.
    fn resume(
        &self,
        thread: &Thread,
        arguments: MultiValue,
        left: Duration,
        total: Duration,
    ) -> (Usage, Result<(), Failure>) {
        self.watch.budget.replace(Some(Budget::new(left)));
        let result = thread.resume::<()>(arguments);
        let used = self
            .watch
            .budget
            .take()
            .map_or_else(Usage::default, |budget| budget.used());
        let result = match (self.watch.overruns.take(), result) {
            (0, result) => result.map_err(|error| {
                let mut failure = failure(&self.script, &error);
                failure.line = failure.line.or_else(|| self.last_line(thread));
                failure
            }),
            _ => Err(Failure {
                line: self.watch.line.take(),
                message: format!(
                    "it needs more than {} ms of CPU time; an admin can raise `cpuLimit`",
                    total.as_millis()
                ),
            }),
        };
        (used, result)
    }

    /// Returns the line at which a coroutine has failed. An error about memory names none.
    fn last_line(&self, thread: &Thread) -> Option<usize> {
        self.lua.set_memory_limit(0).ok()?;
        let frames = self.traceback.call::<String>(thread);
        self.lua.set_memory_limit(MEMORY_MAX).ok()?;
        first_line(&frames.ok()?)
    }

    /// Continues `thread`, or starts the function for the job's message. `thread` is left set if the
    /// script is suspended.
    pub(crate) fn step(
        &self,
        mut job: Box<Job>,
        thread: &mut Option<Thread>,
    ) -> (Box<Job>, Result<Step, Failure>) {
        job.has_response_function = self.functions[1].is_some();
        let (running, arguments) = match (
            thread.take(),
            &self.functions[usize::from(matches!(job.message.start, Start::Response(_)))],
        ) {
            (Some(running), _) => (running, MultiValue::new()),
            (None, None) => return (job, Ok(Step::Done)),
            (None, Some(function)) => match self.lua.create_thread(function.clone()) {
                Ok(new) => (
                    new,
                    MultiValue::from_iter([mlua::Value::Table(self.handle.clone())]),
                ),
                Err(error) => return (job, Err(failure(&self.script, &error))),
            },
        };
        let limit = self.script.cpu_limit.unwrap_or(CPU_TIME_MAX);
        let left = limit.saturating_sub(job.used);
        self.current.replace(Some(job));
        let (used, result) = self.resume(&running, arguments, left, limit);
        let mut job = self
            .current
            .take()
            .expect("only this function removes the job");
        job.used += used.charged();
        job.occupied = used.total.max(self.load_time);
        // A response is final, even if the script could not suspend itself and caught that error.
        let step = result.and_then(|()| match (job.pending.take(), running.is_resumable()) {
            (Some(step @ Step::Responds(_)), _) => Ok(step),
            (None, false) if job.message.has_stated_length && !job.message.has_new_body => {
                Err(Failure::new(
                    "only the gateway can change the header content-length, unless the script \
                     calls setBytes",
                ))
            }
            (None, false) => Ok(Step::Done),
            (Some(step), true) => {
                *thread = Some(running);
                Ok(step)
            }
            _ => Err(Failure::new(
                "body() and httpCall() cannot be used in a metamethod or a callback",
            )),
        });
        (job, step)
    }
}
