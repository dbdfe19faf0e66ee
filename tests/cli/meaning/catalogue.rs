//! The kinds of data and the tools that the model crosses. `src/cli/tests.rs` includes this file, too.

/// Declares an enum with the constant `ALL`, so that no variant can be left out of the model.
macro_rules! listed {
    ($name:ident: $($variant:ident),+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($variant),+ }

        impl $name {
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];
        }
    };
}

listed!(Kind: Plain, WithTtl, Renewed, Registration, Lease, Lock, V3Lease, Settings, FieldTable, JsonTable, Secrets, Job, Queue);

listed!(Tool: History, Undo, Revert, ExportAndImport, RestorePrefix, RestoreWhole, CutOffMirror, FullStore);
