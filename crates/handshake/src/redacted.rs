//! `Debug` for the types that hold keys.

/// Implements `Debug` so that it shows one harmless value, under the given label, and no field.
macro_rules! redacted_debug {
    ($($name:ident $(<$parameter:ident>)? { $label:ident: $this:ident => $value:expr })*) => {$(
        impl$(<$parameter>)? core::fmt::Debug for $name$(<$parameter>)? {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                let $this = self;
                f.debug_struct(stringify!($name)).field(stringify!($label), &$value).finish_non_exhaustive()
            }
        }
    )*};
}

pub(crate) use redacted_debug;
