//! Tests of the tree model through its public API.

mod auth;
mod importing;
mod machine;
mod model;
mod history;
mod reference;
mod scenarios;
mod slices;
mod watching;
