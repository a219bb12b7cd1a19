//! Support for the bugs that the simulator plants deliberately. It lives here because every crate with
//! planted bugs depends on this one.

/// Defines `plant` and `planted!`. Invoke it in a crate's `mutants` module, next to the `Mutant` enum.
/// Without that crate's `mutants` feature no bug can be planted, and `planted!` evaluates to `false`.
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "`crate` deliberately refers to the calling crate")]
macro_rules! planting {
    () => {
        #[cfg(feature = "mutants")]
        thread_local! {
            // A thread-local is enough because the simulator runs an entire cluster on one thread.
            pub(crate) static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
        }

        /// Enables `mutant` for all code that subsequently runs on this thread.
        #[cfg(feature = "mutants")]
        pub fn plant(mutant: Option<Mutant>) {
            PLANTED.set(mutant);
        }

        #[cfg(feature = "mutants")]
        macro_rules! planted {
            ($mutant:ident) => {
                crate::mutants::PLANTED.get() == Some(crate::mutants::Mutant::$mutant)
            };
        }
        #[cfg(not(feature = "mutants"))]
        macro_rules! planted {
            ($mutant:ident) => {
                false
            };
        }
        pub(crate) use planted;
    };
}
