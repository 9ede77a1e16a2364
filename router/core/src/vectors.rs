//! Test data: golden bytes of formats that no release has yet.

use data_encoding::HEXLOWER;

const UNRELEASED: &str = include_str!("../../../tests/vectors/unreleased.txt");

/// The value of the stored row with this key.
pub(crate) fn unreleased_row(key: &[u8]) -> Vec<u8> {
    let name = format!("row {}\n", HEXLOWER.encode(key));
    let (_, rest) = UNRELEASED.split_once(&name).unwrap();
    let lines = rest.lines().take_while(|line| line.starts_with(' '));
    let digits: String = lines.map(str::trim).collect();
    HEXLOWER.decode(digits.as_bytes()).unwrap()
}
