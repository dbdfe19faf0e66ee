//! Finds the name that a user probably meant.

/// When suggesting a correction for a misspelt name, only this many of its leading bytes are compared.
const NEAREST_BYTES_MAX: usize = 100;

/// Suggests a correction for the misspelt `name`: the `known` name with the smallest edit distance. Returns
/// `None` if `known` is empty, or if that distance exceeds half the length of the longer of the two names.
pub(crate) fn nearest<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let (distance, nearest) = known.iter().map(|known| (edit_distance(name, known), *known)).min()?;
    let is_similar = 2 * distance <= name.len().max(nearest.len());
    if is_similar { Some(nearest) } else { None }
}

/// Returns the Levenshtein distance in bytes, ignoring ASCII case. Only the first [`NEAREST_BYTES_MAX`] bytes
/// of `name` are considered.
pub(crate) fn edit_distance(name: &str, known: &str) -> usize {
    // `row[n]` is the distance between the part of `name` processed so far and the first `n` bytes of
    // `known`.
    let mut row: Vec<usize> = (0..=known.len()).collect();
    for (done, byte) in name.bytes().take(NEAREST_BYTES_MAX).enumerate() {
        let mut diagonal = row[0];
        row[0] = done + 1;
        for (at, other) in known.bytes().enumerate() {
            let substitution = diagonal + usize::from(!byte.eq_ignore_ascii_case(&other));
            let insertion = row[at] + 1;
            let deletion = row[at + 1] + 1;
            diagonal = row[at + 1];
            row[at + 1] = substitution.min(insertion).min(deletion);
        }
    }
    row[known.len()]
}
