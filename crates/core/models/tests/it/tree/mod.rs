//! Tests of the tree model through its public API.

mod auth;
mod history;
mod importing;
mod machine;
mod model;
mod reference;
mod scenarios;
mod slices;
mod watching;
