//! A program for version 0.2 of the library. It uses every public item of that version under its path of that time, so
//! it stops compiling if the library loses one of them. The list comes from the output of rustdoc for commit 3f602c3.
//!
//! Each function has the signature of its namesake in 0.2, and calls it. So it stands for all arguments that a program
//! can pass. Nothing here runs.
//!
//! If these files do not compile, mend the library: a new name or path comes beside the old one.

#![allow(dead_code, reason = "the program is only compiled")]
#![allow(deprecated, reason = "former names have to work")]

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// Checks that a type implements the traits, for all parameters in `for[…]`.
macro_rules! implements {
    (for[$($parameters:tt)*] $type:ty: $($traits:tt)+) => {
        const _: () = {
            fn check<$($parameters)*>(value: $type) -> impl $($traits)+ {
                value
            }
        };
    };
    ($type:ty: $($traits:tt)+) => { implements!(for[] $type: $($traits)+); };
}

/// Checks that a struct has public fields of exactly these types.
macro_rules! fields {
    ($struct:ident { $($field:ident: $type:ty),+ $(,)? }) => {
        $(const _: fn(&mut $struct) -> *mut $type = |value| &raw mut value.$field;)+
    };
}

/// Checks that a program can create and match these variants. Its patterns name all fields, so a new field breaks them.
macro_rules! variants {
    ($enum:ident { $($variant:ident $(($inner:ty))? $({ $($field:ident: $type:ty),+ })?),+ $(,)? }) => {
        $(variants!($enum::$variant $((inner: $inner))? $({ $($field: $type),+ })?);)+
    };
    ($enum:ident::$variant:ident $(($name:ident: $inner:ty))? $({ $($field:ident: $type:ty),+ })?) => {
        const _: fn($($inner)? $($($type),+)?) -> $enum =
            |$($name)? $($($field),+)?| $enum::$variant $(($name))? $({ $($field),+ })?;
        const _: fn($enum) -> Option<($($inner,)? $($($type,)+)?)> = |value| match value {
            $enum::$variant $(($name))? $({ $($field),+ })? => Some(($($name,)? $($($field,)+)?)),
            _ => None,
        };
    };
}

trait Shared: Debug + Send + Sync + Unpin {}
impl<T: Debug + Send + Sync + Unpin> Shared for T {}

trait SharedAndUnwindSafe: Shared + UnwindSafe + RefUnwindSafe {}
impl<T: Shared + UnwindSafe + RefUnwindSafe> SharedAndUnwindSafe for T {}

#[cfg(feature = "client")]
mod cli;
#[cfg(feature = "cluster")]
mod cluster;
mod data;
mod errors;
#[cfg(feature = "http")]
mod http;
mod locks;
#[cfg(all(feature = "cluster", feature = "tls"))]
mod peer_tls;
mod settings;
#[cfg(feature = "settings-file")]
mod settings_file;
mod store;
#[cfg(feature = "stream")]
mod stream;
#[cfg(feature = "testing")]
mod testing;
#[cfg(feature = "tls")]
mod tls;
mod watch;
