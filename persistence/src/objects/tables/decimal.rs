//! Reads decimal numbers exactly, to find out whether a column would round one.

/// The number `digits` × 10^`exponent`. Equal numbers have equal fields.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    is_negative: bool,
    /// Without zeros at either end, so it is empty for 0.
    digits: String,
    exponent: i64,
}

impl Decimal {
    /// Parses text such as `-1.50` or `2E+3`.
    pub fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix('-').unwrap_or(text);
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent: i32 = exponent.parse().ok()?;

        let all = format!("{whole}{fraction}");
        if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }

        let without_trailing_zeros = all.trim_end_matches('0');
        let digits = without_trailing_zeros.trim_start_matches('0').to_owned();
        if digits.is_empty() {
            return Some(Self { is_negative: false, digits, exponent: 0 });
        }

        let trailing_zeros = i64::try_from(all.len() - without_trailing_zeros.len()).ok()?;
        let exponent = i64::from(exponent) + trailing_zeros - i64::try_from(fraction.len()).ok()?;
        Some(Self { is_negative: text.starts_with('-'), digits, exponent })
    }

    /// Whether a `numeric(precision, scale)` holds it exactly.
    pub fn fits(&self, precision: i64, scale: i64) -> bool {
        let digits = i64::try_from(self.digits.len()).unwrap_or(i64::MAX);
        self.digits.is_empty() || (-self.exponent <= scale && digits + self.exponent <= precision - scale)
    }

    /// The number, if it is an integer of 64 bits.
    pub fn as_integer(&self) -> Option<i64> {
        if self.digits.is_empty() {
            return Some(0);
        }
        let power = 10_i128.checked_pow(self.exponent.try_into().ok()?)?;
        let magnitude = self.digits.parse::<i128>().ok()?.checked_mul(power)?;
        let number = if self.is_negative { -magnitude } else { magnitude };
        number.try_into().ok()
    }

    /// The nearest float of the type `F`, if that is printed as this number again.
    pub fn as_float<F: std::str::FromStr + std::fmt::LowerExp>(&self) -> Option<F> {
        let sign = if self.is_negative { "-" } else { "" };
        let float: F = format!("{sign}0{}e{}", self.digits, self.exponent).parse().ok()?;
        if Self::parse(&format!("{float:e}"))? == *self { Some(float) } else { None }
    }
}
