//! The table of results.
//!
//! A row shows the medians of Spinney and of its baseline, and the median of their ratios in each round. It is
//! *short* if that ratio misses its threshold. The *spread* is the highest value of a contestant divided by its
//! lowest. If it is large, other programs were probably active, and the benchmark should run again.

use std::fmt;

use super::turns::Series;
pub(crate) use super::unit::Unit;

const HEADINGS: [&str; 7] = ["row; its baseline", "spinney", "baseline", "ratio", "threshold", "", "spread"];

/// All rows, in the order of the measurements.
#[derive(Default)]
pub(crate) struct Table(Vec<Row>);

/// One measurement of Spinney, and what it is compared with.
pub(crate) struct Row {
    title: String,
    unit: Unit,
    spinney: Series,
    baseline: Option<(&'static str, Series)>,
    threshold: Option<Threshold>,
}

/// A bound for Spinney's value divided by the baseline's. Absolute values would depend on the machine.
#[derive(Clone, Copy)]
pub(crate) enum Threshold {
    AtLeast(f64),
    AtMost(f64),
}

impl Table {
    /// Adds a row without a baseline. Two rows may share a title only if they show the same values of Spinney.
    pub(crate) fn add(&mut self, title: impl Into<String>, unit: Unit, spinney: &Series) -> &mut Row {
        self.0.push(Row {
            title: title.into(),
            unit,
            spinney: spinney.clone(),
            baseline: None,
            threshold: None,
        });
        self.0.last_mut().expect("a row was just added")
    }

    /// Prints the title, the unit and Spinney's median of each row, separated by tabs.
    pub(crate) fn print_values(&self) {
        for row in &self.0 {
            println!("{}\t{:?}\t{}", row.title, row.unit, row.spinney.median());
        }
    }
}

impl Row {
    /// Sets the baseline. Its values are NaN if it could not be measured, as when etcd is not installed.
    pub(crate) fn baseline(&mut self, name: &'static str, values: &Series) -> &mut Self {
        self.baseline = Some((name, values.clone()));
        self
    }

    pub(crate) fn threshold(&mut self, threshold: Threshold) {
        assert!(self.baseline.is_some(), "the threshold of {:?} requires a baseline", self.title);
        self.threshold = Some(threshold);
    }

    /// Returns the median ratio to the baseline, or NaN if no baseline was measured.
    fn ratio(&self) -> f64 {
        let Some((_, baseline)) = &self.baseline else { return f64::NAN };
        self.spinney.with(baseline, |spinney, baseline| spinney / baseline).median()
    }

    /// Whether the ratio misses the threshold. Returns `None` if either of them is missing.
    fn is_short(&self) -> Option<bool> {
        let ratio = self.ratio();
        match self.threshold? {
            _ if ratio.is_nan() => None,
            Threshold::AtLeast(min) => Some(ratio < min),
            Threshold::AtMost(max) => Some(ratio > max),
        }
    }

    fn cells(&self) -> [String; HEADINGS.len()] {
        let (title, baseline) = match &self.baseline {
            Some((name, values)) => (format!("{}; {name}", self.title), values),
            None => (self.title.clone(), &Series::default()),
        };
        let threshold = match self.threshold {
            Some(Threshold::AtLeast(min)) => format!(">= {min}"),
            Some(Threshold::AtMost(max)) => format!("<= {max}"),
            None => String::new(),
        };
        let verdict = match self.is_short() {
            Some(true) => "short",
            Some(false) => "ok",
            None => "",
        };
        [
            title,
            self.unit.show(self.spinney.median()),
            or_dash(baseline.median(), |median| self.unit.show(median)),
            or_dash(self.ratio(), |ratio| format!("{ratio:.*}", if ratio < 0.1 { 3 } else { 2 })),
            threshold,
            verdict.to_owned(),
            or_dash(self.spinney.spread().max(baseline.spread()), |spread| format!("{spread:.1}")),
        ]
    }
}

fn or_dash(value: f64, show: impl Fn(f64) -> String) -> String {
    if value.is_finite() { show(value) } else { "-".to_owned() }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![HEADINGS.map(String::from)];
        lines.extend(self.0.iter().map(Row::cells));
        let width = |column: usize| lines.iter().map(|line| line[column].len()).max().unwrap_or(0);
        for line in &lines {
            write!(f, "{:<width$}", line[0], width = width(0))?;
            for (column, cell) in line.iter().enumerate().skip(1) {
                write!(f, "  {cell:>width$}", width = width(column))?;
            }
            writeln!(f)?;
        }

        let with_threshold = self.0.iter().filter(|row| row.threshold.is_some()).count();
        let checked = self.0.iter().filter_map(Row::is_short).count();
        let short = self.0.iter().filter(|row| row.is_short() == Some(true)).count();
        write!(f, "short rows: {short} of {checked}")?;
        if checked < with_threshold {
            write!(f, " ({} more not checked, because the baseline is missing)", with_threshold - checked)?;
        }
        writeln!(f)
    }
}
