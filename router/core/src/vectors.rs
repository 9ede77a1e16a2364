//! Test data: golden bytes of formats.

use data_encoding::HEXLOWER;

pub(crate) const UNRELEASED: &str = include_str!("../../../tests/vectors/unreleased.txt");
const VALUES: &str = include_str!("../../../tests/vectors/0.5.0/values.txt");

/// The value of the stored row with this key.
pub(crate) fn row_of_0_5_0(key: &[u8]) -> Vec<u8> {
    let name = format!("row {}\n", HEXLOWER.encode(key));
    let (_, rest) = VALUES.split_once(&name).unwrap();
    let lines = rest.lines().take_while(|line| line.starts_with(' '));
    let digits: String = lines.map(str::trim).collect();
    HEXLOWER.decode(digits.as_bytes()).unwrap()
}
