//! Implementations of `Stream`.

use futures_core::Stream;
use spinney::{Current, Event, Leader, Leaders, Updates, Watch};

implements!(Leaders: Stream<Item = Option<Leader>>);

implements!(for[T: Send + Sync + 'static] Updates<T>: Stream<Item = Current<T>>);

implements!(Watch: Stream<Item = Event>);
