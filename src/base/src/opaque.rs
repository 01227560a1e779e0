//! Hides the fields of a large shared struct from the compiler's checks for `Send` and `Sync`.
//!
//! The compiler repeats these checks for each generic function that sees a future with such a struct. A trait object
//! ends them, which saves a quarter of the time for compiling the admin API.

/// Declares a struct that dereferences to `$fields`, and is built from them with `From`.
#[macro_export]
macro_rules! opaque {
    ($(#[$attribute:meta])* $visibility:vis struct $name:ident($fields:ty);) => {
        $(#[$attribute])*
        $visibility struct $name(Box<dyn std::ops::Deref<Target = $fields> + Send + Sync>);

        impl From<$fields> for $name {
            fn from(fields: $fields) -> $name {
                $name(Box::new(Box::new(fields)))
            }
        }

        impl std::ops::Deref for $name {
            type Target = $fields;

            fn deref(&self) -> &$fields {
                &self.0
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}
