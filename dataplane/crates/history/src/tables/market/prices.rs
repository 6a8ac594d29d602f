//! Turns a price as a venue sends it into the value of a column.

use crate::tables::columns::Type;
use crate::tables::definition_files::FACTOR_SCALE;

/// The digits after the point in the prices that ITCH, IEX and PITCH send, and in those of CME. NYSE sends whole numbers.
pub(super) const STOCK_SCALE: u8 = 4;
pub(super) const CME_SCALE: u8 = 9;

pub(super) const PRICE: Type = Type::Decimal { digits: 30, scale: 12 };
pub(crate) const RAW_PRICE: Type = Type::Decimal { digits: 21, scale: 9 };

/// A fraction, and the first value that its column cannot hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Conversion {
    times: i128,
    per: i128,
    limit: u128,
}

impl Conversion {
    /// `sent_scale` is that of the venue's prices.
    pub fn new(sent_scale: u8, factor: i64, column: &Type) -> Conversion {
        let Type::Decimal { digits, scale } = *column else { unreachable!("a column of prices") };
        let mut times = i128::from(factor) * 10i128.pow(scale.into());
        let mut per = 10i128.pow((sent_scale + FACTOR_SCALE).into());
        while per > 1 && times % 10 == 0 {
            times /= 10;
            per /= 10;
        }
        Conversion { times, per, limit: 10u128.pow(digits.into()) }
    }

    pub fn changes_nothing(&self) -> bool {
        (self.times, self.per) == (1, 1)
    }

    /// Rounds a half away from zero, as SQL does. `None` if the column cannot hold the result.
    #[inline]
    pub fn apply(&self, sent: i64) -> Option<i128> {
        let product = self.times.checked_mul(sent.into())?;
        let value =
            if self.per == 1 { product } else { product.checked_add(product.signum() * (self.per / 2))? / self.per };
        (value.unsigned_abs() < self.limit).then_some(value)
    }
}
