//! The engine of projections: a process that runs the JavaScript of one of them, on QuickJS.
//!
//! A node starts it, and the two exchange lines of JSON (`docs/formats/projections.md`). What scripts may call is in `prelude.js`.
//! Invariant: whatever a script does ends this process at worst. Its time is counted by the kernel, so the limit holds within
//! regular expressions and sorting too, and a busy machine brings no script over it.

use std::io::{self, Write as _};
use std::process::ExitCode;

use rquickjs::context::EvalOptions;
use rquickjs::{Context, Ctx, Function, Runtime};
use rustix::process::{Resource, Rlimit, setrlimit};

/// What a script's values may take.
const HEAP_BYTES_MAX: usize = 256 << 20;
/// What the process may take, with the lines that it reads and writes.
const DATA_BYTES_MAX: u64 = 640 << 20;
const STACK_BYTES_MAX: usize = 2 << 20;
/// The node's own work comes first.
const NICENESS: i32 = 5;

/// Answers a node on standard input and output, until it hangs up. It takes the whole process: call it from `main`.
#[must_use]
pub fn serve() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the engine of a projection ends: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), Box<dyn std::error::Error>> {
    confine();
    let runtime = Runtime::new()?;
    runtime.set_memory_limit(HEAP_BYTES_MAX);
    runtime.set_max_stack_size(STACK_BYTES_MAX);
    Context::full(&runtime)?.with(|context| {
        let prelude: Function = context.eval(include_str!("prelude.js"))?;
        let timer = |which| Function::new(context.clone(), move |time_ms: f64| allow(which, time_ms));
        let natives = (
            timer(libc::ITIMER_PROF)?,
            timer(libc::ITIMER_VIRTUAL)?,
            Function::new(context.clone(), evaluate)?,
        );
        let answer: Function = prelude.call(natives)?;
        for request in io::stdin().lines() {
            let answer: String = answer.call((request?,))?;
            if writeln!(io::stdout(), "{answer}").is_err() {
                break;
            }
        }
        Ok(())
    })
}

/// Gives up what the engine has no need of. Where the system refuses, its own limits are lower already, or it has no such thing.
fn confine() {
    // Where the machine's memory runs out, this process goes before the node.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let _ = std::fs::write("/proc/self/comm", "quorate-script");
    let _ = rustix::process::nice(NICENESS);
    for (resource, limit) in
        [(Resource::Data, DATA_BYTES_MAX), (Resource::Core, 0), (Resource::Nofile, 0), (Resource::Nproc, 0)]
    {
        let _ = setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) });
    }
}

/// The process ends by the timer's signal once it has computed so long from now on.
fn allow(which: libc::c_int, time_ms: f64) {
    let time_ms = (time_ms as u32).max(1);
    let timer = libc::itimerval {
        it_interval: libc::timeval { tv_sec: 0, tv_usec: 0 },
        it_value: libc::timeval { tv_sec: (time_ms / 1000).into(), tv_usec: (time_ms % 1000 * 1000).into() },
    };
    // SAFETY: the call reads `timer`, which outlives it, and is given no place to write to.
    unsafe { libc::syscall(libc::SYS_setitimer, which, &raw const timer, 0_usize) };
}

/// Runs a user's script, which is not strict unless it says so.
fn evaluate(context: Ctx<'_>, query: String) -> rquickjs::Result<()> {
    let mut options = EvalOptions::default();
    options.strict = false;
    options.filename = Some("query".to_owned());
    context.eval_with_options(query, options)
}
