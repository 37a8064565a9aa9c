//! Splits a test with many cases, so that each part stays far below the time limit.

/// One of the tests that share the cases.
#[derive(Clone, Copy)]
pub struct Part {
    pub index: usize,
    pub count: usize,
}

impl Part {
    /// Its share of `cases`. Each case is in exactly one part.
    pub fn of<T>(self, cases: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        cases.into_iter().skip(self.index).step_by(self.count)
    }
}

/// `in_parts!(check: a b)` makes the tests `check::a` and `check::b` of `fn check(part: Part)`.
macro_rules! in_parts {
    ($test:ident: $($part:ident)+) => {
        mod $test {
            const PARTS: &[&str] = &[$(stringify!($part)),+];
            $(
                #[test]
                fn $part() {
                    let index = PARTS.iter().position(|it| *it == stringify!($part)).unwrap();
                    super::$test(crate::parts::Part { index, count: PARTS.len() });
                }
            )+
        }
    };
}
pub(crate) use in_parts;
