//! Lets a crate configure the crates that it depends on, in every program that links it.

/// Evaluates an expression before `main` starts. It may only initialize statics: the standard library's runtime is not set up yet.
#[doc(hidden)]
#[macro_export]
macro_rules! before_main {
    ($initialize:expr) => {
        #[allow(unsafe_code, reason = "the loader runs constructors")]
        const _: () = {
            extern "C" fn initialize() {
                $initialize
            }
            // SAFETY: the section holds pointers to C functions, which may ignore their arguments.
            #[unsafe(link_section = ".init_array")]
            #[used]
            static CONSTRUCTOR: extern "C" fn() = initialize;
        };
    };
}
