//! Integration tests that use the crate through its public API.

mod full_disk;
mod in_process;
mod merge;
mod payment_channels;
mod ports;
mod snet_embedded;
mod snet_settings;
mod stalls;
#[cfg(target_os = "linux")]
mod threads;
mod traces;

#[path = "../../examples/embedded.rs"]
mod embedded;
#[path = "../../examples/three_members.rs"]
mod three_members;

#[test]
fn embedded_example_runs() {
    embedded::main().expect("the example completes");
}

#[test]
fn three_members_example_runs() {
    three_members::main().expect("the example completes");
}
