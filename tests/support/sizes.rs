//! Tests in two sizes: a quick one for each change, and a long one for CI.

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
