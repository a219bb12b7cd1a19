//! How the simulator plants deliberate mistakes. It is here because every crate that has some stands on this one.

/// For the module `mutants` of a crate, beside its enum `Mutant`: makes `plant` and `planted!`. Without that crate's feature
/// `mutants` nothing can be planted, and `planted!` is `false`.
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "the calling crate is meant")]
macro_rules! planting {
    () => {
        #[cfg(feature = "mutants")]
        thread_local! {
            // The simulator runs a whole cluster on one thread.
            pub(crate) static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
        }

        /// Plants a mistake in all that runs on this thread from now on.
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
