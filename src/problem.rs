//! Reports the start and end of a store's problems, which [`Status::problems`](crate::Status::problems) lists
//! as texts.

/// Whether two texts describe the same problem. They may differ in numbers, such as a duration.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    let is_number = |word: &str| word.trim_matches(|c: char| c.is_ascii_punctuation()).parse::<f64>().is_ok();
    let words = |text| str::split(text, ' ').filter(|word: &&str| !is_number(word));
    words(one).eq(words(other))
}

/// Problems that were reported to `tracing`.
#[cfg(feature = "tracing")]
#[derive(Debug, Default)]
pub(crate) struct ReportedProblems(Vec<String>);

#[cfg(feature = "tracing")]
impl ReportedProblems {
    /// Reports problems that have started or ended since the last call.
    pub(crate) fn update(&mut self, problems: Vec<String>) {
        let is_in = |list: &[String], problem: &str| list.iter().any(|other| is_same(other, problem));
        for problem in problems.iter().filter(|problem| !is_in(&self.0, problem)) {
            tracing::warn!(target: "spinney::health", problem = problem.as_str(), "a problem has begun");
        }
        for problem in self.0.iter().filter(|problem| !is_in(&problems, problem)) {
            tracing::info!(target: "spinney::health", problem = problem.as_str(), "a problem is over");
        }
        self.0 = problems;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_problem_may_have_other_numbers() {
        let expired =
            |second| format!("not valid at {second} (UNIX), but until 90 ({} seconds ago)", second - 90);
        assert!(is_same(&expired(100), &expired(101)));
        assert!(is_same("a sync takes 110 ms, mostly", "a sync takes 98.5 ms, mostly"));
        assert!(!is_same("member n2 is unreachable", "member n3 is unreachable"));
        assert!(!is_same("cannot reach 127.0.0.1:1", "cannot reach 127.0.0.1:2"));
    }
}
