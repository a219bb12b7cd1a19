//! Tests of the jobs model as the API layer uses it.

mod guards;
mod machine;
mod maintenance;
mod memory;
mod processes;
mod random;
mod recurring;
mod tasks;
mod workflows;
