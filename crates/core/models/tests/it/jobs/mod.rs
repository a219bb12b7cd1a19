//! The jobs model as faces see it.

mod guards;
mod machine;
mod processes;
mod random;
mod recurring;
mod upkeep;
mod workflows;
