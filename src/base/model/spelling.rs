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

/// Counts the typos that turn `name` into `known`, ignoring ASCII case. A typo is a wrong, missing or extra
/// byte, or a swap of two adjacent bytes. Only the first [`NEAREST_BYTES_MAX`] bytes of `name` are
/// considered.
pub(crate) fn edit_distance(name: &str, known: &str) -> usize {
    let name = name.as_bytes()[..name.len().min(NEAREST_BYTES_MAX)].to_ascii_lowercase();
    let known = known.as_bytes().to_ascii_lowercase();

    // `rows[i][j]` is the distance between the first `i` bytes of `name` and the first `j` bytes of `known`.
    let mut rows: Vec<Vec<usize>> = vec![(0..=known.len()).collect()];
    for (i, &byte) in name.iter().enumerate() {
        let mut row = vec![i + 1; known.len() + 1];
        for (j, &other) in known.iter().enumerate() {
            let substitution = rows[i][j] + usize::from(byte != other);
            let insertion = row[j] + 1;
            let deletion = rows[i][j + 1] + 1;
            row[j + 1] = substitution.min(insertion).min(deletion);

            let is_swap = i > 0 && j > 0 && byte == known[j - 1] && other == name[i - 1];
            if is_swap {
                row[j + 1] = row[j + 1].min(rows[i - 1][j - 1] + 1);
            }
        }
        rows.push(row);
    }
    rows[name.len()][known.len()]
}
