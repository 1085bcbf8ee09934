//! `Debug` for the errors that a program returns from `main`.

/// Implements `Debug` as `Display`. The standard library prints an error from `main` with `Debug`, and a
/// derived implementation would show an operator the fields instead of the message.
macro_rules! debug_as_display {
    ($error:ty) => {
        impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    };
}

pub(crate) use debug_as_display;
