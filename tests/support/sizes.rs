//! Tests in two sizes: a quick one for each change, and a long one for CI.

use std::ops::Range;

/// Creates two tests, `quick` and `long`, in a module with the name of the function `$test`. The function
/// takes the size as its argument. The long test runs with `-- --include-ignored`.
macro_rules! quick_and_long {
    ($test:ident, $quick:expr, $long:expr) => {
        mod $test {
            #[test]
            fn quick() {
                super::$test($quick);
            }

            #[test]
            #[ignore = "long"]
            fn long() {
                super::$test($long);
            }
        }
    };
}

pub(crate) use quick_and_long;

/// Returns the seeds that a test should run. `SPINNEY_SEED` overrides the first seed of `default`, and `SPINNEY_SEEDS`
/// overrides the number of seeds.
#[allow(dead_code, reason = "not every test binary has seeded tests")]
pub(crate) fn seeds(default: Range<u64>) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a whole number"));
    let first = number("SPINNEY_SEED").unwrap_or(default.start);
    first..first + number("SPINNEY_SEEDS").unwrap_or(default.end - default.start)
}
