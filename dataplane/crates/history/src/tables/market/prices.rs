//! Turns a price as a venue sends it into the value of a column.

use super::venues::Plain;
use crate::store::StreamInfo;
use crate::tables::columns::{SHORT_DIGITS, Type};
use crate::tables::schemas::BuiltIn;

/// The digits after the point in the prices that ITCH, IEX and PITCH send, and in those of CME. NYSE sends whole numbers.
pub(super) const STOCK_SCALE: u8 = 4;
pub(super) const CME_SCALE: u8 = 9;
/// The digits after the point in NYSE's quoted prices.
const NYSE_SCALE: u8 = 6;
/// An instrument's factor is in billionths. With this one, its prices are quoted as they are sent.
pub(super) const AS_SENT: i64 = 10i64.pow(FACTOR_SCALE as u32);
pub(super) const FACTOR_SCALE: u8 = 9;

pub(super) const PRICE: Type = Type::Decimal { digits: 30, scale: 12 };
pub(crate) const RAW_PRICE: Type = Type::Decimal { digits: 21, scale: 9 };

/// The type of a book's prices. It has as many decimals as the venues of these streams need.
pub(super) fn of_book(has_cme: bool, streams: &[StreamInfo]) -> Type {
    let has_nyse = streams.iter().any(|stream| Plain::of(&stream.key) == Some(Plain::Pillar));
    let has_iex = streams.iter().any(|stream| BuiltIn::of(&stream.key) == Some(BuiltIn::Iex));
    match () {
        () if has_cme => PRICE,
        () if has_nyse && has_iex => {
            Type::Decimal { digits: SHORT_DIGITS - STOCK_SCALE + NYSE_SCALE, scale: NYSE_SCALE }
        }
        () if has_nyse => Type::Decimal { digits: SHORT_DIGITS, scale: NYSE_SCALE },
        () => Type::Decimal { digits: SHORT_DIGITS, scale: STOCK_SCALE },
    }
}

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

/// The factor of NYSE's `PriceScaleCode`. `None` above the codes of its equities.
pub(super) fn nyse_factor(code: u8) -> Option<i64> {
    (code <= NYSE_SCALE).then(|| AS_SENT / 10i64.pow(code.into()))
}
