//! Turns the results of all rounds into a table and a plot.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use serde::Serialize;

use super::{BenchScale, VALUE_SIZE_BYTES};

/// The targets, as (label prefix, label suffix, factor by which Quorate should beat the best etcd).
const TARGETS: [(&str, &str, f64); 20] = [
    ("memory at", "", 4.0),
    ("disk at", "", 2.0),
    ("put, 1 client", "p50", 2.0),
    ("put, 1 client", "server CPU", 4.0),
    ("put, 64 clients", "throughput", 3.5),
    ("put, 640 clients", "throughput", 3.0),
    ("put, 64", "p99", 4.0),
    ("put, 64", "server CPU", 6.0),
    ("put", "per second: p99", 3.0),
    ("put", "per second: server CPU", 3.0),
    ("linearizable get on the leader", "server CPU", 8.0),
    ("linearizable get on a follower", "server CPU", 8.0),
    ("serializable get", "server CPU", 8.0),
    ("keep-alive", "server CPU", 10.0),
    ("1000 watchers", "server CPU", 6.0),
    ("1000 watchers", "p99 delay", 4.0),
    ("limit 1", "throughput", 100.0),
    ("steady puts: p99", "", 4.0),
    ("follower serves", "", 5.0),
    ("all members serve", "", 5.0),
];

/// Whether a higher or a lower value is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum BetterDirection {
    More,
    Less,
}

/// One row of the table.
#[derive(Clone, Debug, Serialize)]
pub struct ReportRow {
    /// The name of the metric.
    pub metric: String,
    pub unit: &'static str,
    pub better: BetterDirection,
    pub quorate: f64,
    pub others: Vec<f64>,
    /// The factor by which Quorate beats the best competitor: the median over all rounds, followed by the
    /// minimum and the maximum.
    pub ratio: f64,
    pub ratio_min: f64,
    pub ratio_max: f64,
    /// The target for `ratio`, if the metric has one.
    pub target_ratio: Option<f64>,
}

/// The results of a comparison, with one row for each metric.
#[derive(Debug, Serialize)]
pub struct ComparisonReport {
    pub scale: BenchScale,
    /// The names of the competitors, in the order of their results.
    pub names: Vec<String>,
    pub lines: Vec<ReportRow>,
}

/// The results of one system in one round, in measurement order.
#[derive(Debug, Default)]
pub struct RoundResults(Vec<(String, &'static str, BetterDirection, f64)>);

impl RoundResults {
    pub fn add(&mut self, metric: String, unit: &'static str, better: BetterDirection, value: f64) {
        self.0.push((metric, unit, better, value));
    }
}

/// Computes the table rows. In each round, Quorate's results come first.
pub fn lines(rounds: &[Vec<RoundResults>]) -> Vec<ReportRow> {
    let Some(first) = rounds.first() else { return Vec::new() };
    let line = |(index, &(ref metric, unit, better, _)): (usize, &(String, _, _, f64))| {
        let values_of = |system: usize| rounds.iter().map(move |round| round[system].0[index].3);
        let times_better = |quorate_value: f64, other_value: f64| match better {
            BetterDirection::More => quorate_value / other_value,
            BetterDirection::Less => other_value / quorate_value,
        };
        let medians: Vec<f64> = (0..first.len()).map(|system| median(values_of(system).collect())).collect();
        let advantage_over = |other: &usize| times_better(1.0, medians[*other]);
        let best = (1..first.len())
            .min_by(|a, b| advantage_over(a).total_cmp(&advantage_over(b)))
            .expect("there is at least one competitor");
        let ratios: Vec<f64> = values_of(0)
            .zip(values_of(best))
            .map(|(quorate_value, other_value)| times_better(quorate_value, other_value))
            .collect();
        ReportRow {
            metric: metric.clone(),
            unit,
            better,
            quorate: medians[0],
            others: medians[1..].to_vec(),
            ratio_min: ratios.iter().copied().fold(f64::INFINITY, f64::min),
            ratio_max: ratios.iter().copied().fold(0.0, f64::max),
            ratio: median(ratios),
            target_ratio: TARGETS
                .iter()
                .find(|target_ratio| metric.starts_with(target_ratio.0) && metric.ends_with(target_ratio.1))
                .map(|target_ratio| target_ratio.2),
        }
    };
    first[0].0.iter().enumerate().map(line).collect()
}

/// Returns the median. For an even number of values, it is the mean of the two middle ones.
pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) }
}

impl ComparisonReport {
    /// Returns the table as Markdown.
    #[must_use]
    pub fn table(&self) -> String {
        let BenchScale { keys, rounds, measurement_time, .. } = self.scale;
        let mut text = format!(
            "{keys} keys, values of {VALUE_SIZE_BYTES} B, {rounds} rounds, {measurement_time:?} per measurement; \
             medians. A ratio above 1 means that Quorate beats the best competitor.\n\n| measurement | unit \
             | Quorate | {} | ratio | lowest to highest | target |\n|---|---|{}\n",
            self.names.join(" | "),
            "---:|".repeat(self.names.len() + 4),
        );
        for ReportRow { metric, unit, quorate, others, ratio, ratio_min, ratio_max, target_ratio, .. } in
            &self.lines
        {
            let target_ratio = target_ratio.map_or_else(String::new, |target_ratio| target_ratio.to_string());
            let results = std::iter::once(quorate).chain(others);
            let results: String =
                results.map(|value| format!(" {value:.0$} |", decimal_places(*value))).collect();
            text += &format!(
                "| {metric} | {unit} |{results} {ratio:.2} | {ratio_min:.2} to {ratio_max:.2} | {target_ratio} |\n"
            );
        }
        text
    }

    /// Writes an SVG plot of the ratios that have a target, with their spread.
    pub fn plot(&self, path: &Path) -> anyhow::Result<()> {
        let lines: Vec<&ReportRow> =
            self.lines.iter().filter(|line| line.target_ratio.is_some()).rev().collect();
        let area = SVGBackend::new(path, (960, 90 + 22 * u32::try_from(lines.len())?)).into_drawing_area();
        area.fill(&WHITE)?;
        let least = lines.iter().map(|line| line.ratio_min).fold(1.0, f64::min).max(0.01);
        let most = lines
            .iter()
            .flat_map(|line| [Some(line.ratio_max), line.target_ratio])
            .flatten()
            .fold(2.0, f64::max);
        let (least, most) = (least / 1.2, most.min(1e4) * 1.2);
        let title = format!(
            "Times better than the best of {}: median, spread, and target (x)",
            self.names.join(", ")
        );
        let mut chart = ChartBuilder::on(&area.titled(&title, ("sans-serif", 18))?)
            .margin(12)
            .margin_left(400)
            .x_label_area_size(24)
            .build_cartesian_2d((least..most).log_scale(), -1..i32::try_from(lines.len())?)?;
        chart.configure_mesh().disable_y_mesh().draw()?;
        let label = TextStyle::from(("sans-serif", 15)).pos(Pos::new(HPos::Right, VPos::Center));
        for (row, line) in (0..).zip(lines) {
            let (x, y) = chart.backend_coord(&(least, row));
            area.draw_text(&line.metric, &label, (x - 8, y))?;
            chart.draw_series([PathElement::new([(line.ratio_min, row), (line.ratio_max, row)], BLUE)])?;
            chart.draw_series([Circle::new((line.ratio, row), 4, BLUE.filled())])?;
            chart.draw_series(
                line.target_ratio.map(|target_ratio| Cross::new((target_ratio, row), 4, BLACK)),
            )?;
        }
        Ok(area.present()?)
    }
}

fn decimal_places(value: f64) -> usize {
    if value < 10.0 {
        2
    } else if value < 100.0 {
        1
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(rate: f64, latency: f64) -> RoundResults {
        let mut results = RoundResults::default();
        results.add("rate".to_owned(), "/s", BetterDirection::More, rate);
        results.add("latency".to_owned(), "us", BetterDirection::Less, latency);
        results
    }

    #[test]
    fn ratio_is_computed_per_round_against_the_best_competitor() {
        let rounds = [
            vec![results(200.0, 10.0), results(100.0, 90.0), results(1.0, 30.0)],
            vec![results(20.0, 100.0), results(10.0, 90.0), results(99.0, 300.0)],
            vec![results(90.0, 10.0), results(30.0, 90.0), results(1.0, 5.0)],
        ];
        let lines = lines(&rounds);
        assert_eq!((lines[0].quorate, lines[0].others[0], lines[0].ratio), (90.0, 30.0, 2.0));
        assert_eq!((lines[1].ratio, lines[1].ratio_min, lines[1].ratio_max), (3.0, 0.5, 3.0));
    }
}
