//! Intersection of sets of addresses.

use crate::ipam::Interval;

/// Returns the addresses of `parts` that also lie in `of`.
pub(super) fn intersect(parts: &[Interval], of: &[Interval]) -> Vec<Interval> {
    let mut both = Vec::new();
    for (start, last) in parts {
        for (from, to) in of {
            let first = *start.max(from);
            let end = *last.min(to);
            if first <= end {
                both.push((first, end));
            }
        }
    }
    both
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipam::subtract;

    #[test]
    fn intervals_are_subtracted_and_intersected() {
        let parts = [(10, 20), (30, 40)];
        assert_eq!(
            subtract(&parts, &[(12, 13), (18, 32)]),
            [(10, 11), (14, 17), (33, 40)]
        );
        assert_eq!(subtract(&parts, &[(0, 50)]), []);
        assert_eq!(subtract(&parts, &[]), parts);
        assert_eq!(subtract(&[(0, u32::MAX)], &[(5, u32::MAX)]), [(0, 4)]);
        assert_eq!(intersect(&parts, &[(15, 35)]), [(15, 20), (30, 35)]);
    }
}
