//! An order-preserving encoding of the numbers in keys, for both big integers and floats.
//!
//! A non-zero number is encoded as:
//! - a tag for its sign;
//! - the exponent of its highest set bit, biased by 0x8000, in two big-endian bytes;
//! - the bits below the highest set bit, most significant first and without trailing zeros. These bits take at least
//!   one byte. The upper seven bits of each byte hold them, and the byte's lowest bit says whether more bytes follow.
//!
//! For a negative number, all bytes after the tag are complemented. Zero and the infinities are just a tag.
//!
//! Equal numbers thus have equal bytes regardless of their type. The bytes sort like the numbers: by sign, then by
//! magnitude, then by the remaining bits.

use num_bigint::{BigInt, BigUint, Sign};

use super::key::{KeyError, Part, Reader};

/// Maximum bit length of an int. This exceeds the roughly 7,100 bits that a key holds, as trailing zeros are omitted.
pub(super) const INT_BITS_MAX: u64 = 8192;

pub(super) const NEGATIVE_INFINITY: u8 = 0x10;
pub(super) const NEGATIVE: u8 = 0x11;
pub(super) const ZERO: u8 = 0x12;
pub(super) const POSITIVE: u8 = 0x13;
pub(super) const INFINITY: u8 = 0x14;

/// The bias added to exponents, so that they sort correctly as unsigned numbers.
const BIAS: i64 = 0x8000;
/// Number of mantissa bits per byte.
const GROUP_BITS: usize = 7;
/// The continuation bit: more bytes follow.
const MORE: u8 = 1;
/// Bits in a float's mantissa, including the implicit leading bit.
const FLOAT_BITS: u64 = 53;
/// The smallest positive float is 2 raised to this exponent.
const FLOAT_LOWEST: i64 = -1074;
/// The lowest exponent of a normal (not subnormal) float.
const FLOAT_NORMAL: i64 = -1022;

pub(super) fn encode_int(number: &BigInt, out: &mut Vec<u8>) -> Result<(), KeyError> {
    let bits = number.bits();
    if bits > INT_BITS_MAX {
        return Err(KeyError::IntTooLarge { bits });
    }
    encode(number.sign() == Sign::Minus, number.magnitude(), 0, out);
    Ok(())
}

pub(super) fn encode_float(number: f64, out: &mut Vec<u8>) -> Result<(), KeyError> {
    if number.is_nan() {
        return Err(KeyError::NotANumber);
    }
    let is_negative = number.is_sign_negative();
    if number.is_infinite() {
        out.push(if is_negative { NEGATIVE_INFINITY } else { INFINITY });
        return Ok(());
    }
    let bits = number.to_bits();
    let fraction = bits & ((1 << (FLOAT_BITS - 1)) - 1);
    let exponent = (bits >> (FLOAT_BITS - 1)) & 0x7ff;
    let (mantissa, lowest) = match exponent {
        0 => (fraction, FLOAT_LOWEST),
        _ => (fraction | 1 << (FLOAT_BITS - 1), exponent.cast_signed() - 1 + FLOAT_LOWEST),
    };
    encode(is_negative, &BigUint::from(mantissa), lowest, out);
    Ok(())
}

/// Encodes `mantissa · 2^lowest`.
fn encode(is_negative: bool, mantissa: &BigUint, lowest: i64, out: &mut Vec<u8>) {
    let Some(zeros) = mantissa.trailing_zeros() else {
        out.push(ZERO);
        return;
    };
    let highest = mantissa.bits() - 1;
    let exponent = highest.cast_signed() + lowest;
    let raised =
        u16::try_from(exponent + BIAS).expect("floats and ints of keys have small exponents");
    let flip = if is_negative { 0xff } else { 0 };
    out.push(if is_negative { NEGATIVE } else { POSITIVE });
    out.extend(raised.to_be_bytes().map(|byte| byte ^ flip));
    let mut bits = (zeros..highest).rev().map(|place| mantissa.bit(place)).peekable();
    loop {
        let mut group = 0;
        for place in (1..=GROUP_BITS).rev() {
            group |= u8::from(bits.next().unwrap_or(false)) << place;
        }
        let has_more = bits.peek().is_some();
        out.push((group | if has_more { MORE } else { 0 }) ^ flip);
        if !has_more {
            return;
        }
    }
}

/// Decodes the exponent and mantissa of a finite, non-zero number. The caller has already read the sign tag.
pub(super) fn decode(is_negative: bool, reader: &mut Reader<'_>) -> Result<Part, KeyError> {
    let flip = if is_negative { 0xff } else { 0 };
    let raised = u16::from_be_bytes([reader.byte()? ^ flip, reader.byte()? ^ flip]);
    let exponent = i64::from(raised) - BIAS;
    let mut mantissa = BigUint::from(1_u8);
    let mut groups = 0;
    loop {
        let byte = reader.byte()? ^ flip;
        mantissa = (mantissa << GROUP_BITS) | BigUint::from(byte >> 1);
        groups += 1;
        if byte & MORE == 0 {
            if byte == 0 && groups > 1 {
                return Err(KeyError::Malformed("a mantissa ends in zeros"));
            }
            break;
        }
    }
    let zeros = mantissa.trailing_zeros().expect("its highest bit is set");
    mantissa >>= zeros;
    // The exponent of the lowest set bit.
    let lowest = exponent - (mantissa.bits().cast_signed() - 1);
    if lowest < 0 {
        let float = float(&mantissa, lowest)?;
        return Ok(Part::Float(if is_negative { -float } else { float }));
    }
    if exponent.cast_unsigned() >= INT_BITS_MAX {
        return Err(KeyError::Malformed("an int is too large"));
    }
    let sign = if is_negative { Sign::Minus } else { Sign::Plus };
    Ok(Part::Int(BigInt::from_biguint(sign, mantissa << lowest.cast_unsigned())))
}

/// Builds the float `mantissa · 2^lowest`. Used only for numbers with a fraction; whole numbers decode as ints.
fn float(mantissa: &BigUint, lowest: i64) -> Result<f64, KeyError> {
    let digits = u64::try_from(mantissa).ok().filter(|digits| *digits < 1 << FLOAT_BITS);
    let (Some(digits), true) = (digits, lowest >= FLOAT_LOWEST) else {
        return Err(KeyError::Malformed("a number is neither whole nor a float"));
    };
    // The result is exact, because the mantissa is below 2^53 and the product is representable.
    #[expect(clippy::cast_precision_loss, reason = "below 2^53")]
    let digits = digits as f64;
    let unit = match lowest {
        FLOAT_NORMAL.. => {
            ((lowest - FLOAT_LOWEST - (FLOAT_BITS.cast_signed() - 2)).cast_unsigned())
                << (FLOAT_BITS - 1)
        }
        _ => 1 << (lowest - FLOAT_LOWEST),
    };
    Ok(digits * f64::from_bits(unit))
}
