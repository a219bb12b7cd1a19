//! The projection engine: a process that runs the JavaScript of one projection on QuickJS.
//!
//! A node starts the process, and the two exchange lines of JSON (see `docs/formats/projections.md`). The
//! functions available to scripts are defined in `prelude.js`.
//!
//! Invariant: the worst that a script can do is terminate this process. The kernel accounts for its CPU time,
//! so the limit also applies inside regular expressions and sorting, and load on the machine does not push a
//! script over the limit.

use std::io::{self, Write as _};
use std::process::ExitCode;

use rquickjs::context::EvalOptions;
use rquickjs::{Context, Ctx, Function, Runtime};
use rustix::process::{Resource, Rlimit, setrlimit};

/// The size limit of the JavaScript heap.
const HEAP_BYTES_MAX: usize = 256 << 20;
/// The memory limit of the process, including the lines that it reads and writes.
const DATA_BYTES_MAX: u64 = 640 << 20;
const STACK_BYTES_MAX: usize = 2 << 20;
/// The scheduling niceness, which gives the node's own work priority.
const NICENESS: i32 = 5;

/// Serves a node's requests on standard input and output until the node closes the pipe. This changes
/// process-wide limits, so call it from `main`.
#[must_use]
pub fn serve() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the projection engine failed: {error}");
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
        let timer = |timer_kind| {
            Function::new(context.clone(), move |time_ms: f64| set_cpu_timer(timer_kind, time_ms))
        };
        let natives = (
            timer(libc::ITIMER_PROF)?,
            timer(libc::ITIMER_VIRTUAL)?,
            Function::new(context.clone(), cpu_time_ms)?,
            Function::new(context.clone(), evaluate)?,
        );
        let handle_request: Function = prelude.call(natives)?;
        for request in io::stdin().lines() {
            let response: String = handle_request.call((request?,))?;
            if writeln!(io::stdout(), "{response}").is_err() {
                break;
            }
        }
        Ok(())
    })
}

/// Restricts the process to the resources that the engine needs. Errors are ignored, because they mean that
/// the existing limit is already lower or that the system lacks the feature.
fn confine() {
    // Make the OOM killer choose this process before the node.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let _ = std::fs::write("/proc/self/comm", "quorate-script");
    let _ = rustix::process::nice(NICENESS);
    for (resource, limit) in
        [(Resource::Data, DATA_BYTES_MAX), (Resource::Core, 0), (Resource::Nofile, 0), (Resource::Nproc, 0)]
    {
        let _ = setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) });
    }
}

/// Returns the CPU time that this process, which has one thread, has used.
fn cpu_time_ms() -> f64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call only writes `time`, which outlives it.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    time.tv_sec as f64 * 1e3 + time.tv_nsec as f64 / 1e6
}

/// Arms a timer whose signal kills the process after `time_ms` more milliseconds of CPU time. A negative
/// time kills it at once, because a timer that is armed again and again would never expire.
fn set_cpu_timer(timer_kind: libc::c_int, time_ms: f64) {
    if time_ms < 0.0 {
        // SAFETY: the call has no preconditions.
        unsafe { libc::raise(libc::SIGPROF) };
    }
    let time_ms = (time_ms as u32).max(1);
    let timer = libc::itimerval {
        it_interval: libc::timeval { tv_sec: 0, tv_usec: 0 },
        it_value: libc::timeval { tv_sec: (time_ms / 1000).into(), tv_usec: (time_ms % 1000 * 1000).into() },
    };
    // SAFETY: the call only reads `timer`, which outlives it, and the output pointer is null.
    unsafe { libc::syscall(libc::SYS_setitimer, timer_kind, &raw const timer, 0_usize) };
}

/// Evaluates a user's script, in non-strict mode unless the script opts in.
fn evaluate(context: Ctx<'_>, query: String) -> rquickjs::Result<()> {
    let mut options = EvalOptions::default();
    options.strict = false;
    options.filename = Some("query".to_owned());
    context.eval_with_options(query, options)
}
