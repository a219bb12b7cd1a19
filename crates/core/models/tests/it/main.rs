//! Integration tests of the models through their public API.

mod budget;
mod clock;
mod copying;
mod isolation;
mod jobs;
mod machine;
mod model;
mod reference;
mod scenarios;
mod slices;
mod staged;
mod streams;
mod tree;
mod users;
mod watching;
