//! Plots reports as SVG: latency over rate for ramps, the percentile curve, and latency over time with the longest gap.

mod axis;

use std::ops::Range;

use plotters::{
    coord::{Shift, ranged1d::ValueFormatter},
    prelude::*,
};

use self::axis::{Decades, Nines, Rates, Seconds};
use super::{
    error::CliError,
    report::{Latency, Report},
    table, units,
};

/// Size of the plot in pixels.
const SIZE: (u32, u32) = (960, 900);
/// What the chart of a ramp adds to the height.
const RAMP_HEIGHT: u32 = 446;
/// The colours of Okabe and Ito, which are distinguishable with any colour vision, the darkest first.
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    RGBColor(0, 0, 0),
];
const FONT: &str = "sans-serif";
/// Space beside a chart: for the latency labels, and for the last label of the x axis.
const MARGIN_LEFT: i32 = 76;
const MARGIN_RIGHT: i32 = 36;
const INK: RGBColor = RGBColor(40, 40, 40);
const GRID: RGBColor = RGBColor(222, 222, 222);

/// A line of a chart.
struct Curve {
    label: String,
    colour: RGBColor,
    points: Vec<(f64, f64)>,
    /// A point that stands out: the highest rate that passed.
    mark: Option<(f64, f64)>,
    /// A part of the x axis that is shaded: the longest gap.
    band: Option<Range<f64>>,
}

impl Curve {
    fn new(label: String, colour: RGBColor, points: Vec<(f64, f64)>) -> Self {
        Self { label, colour, points, mark: None, band: None }
    }

    /// Adds a report's longest gap.
    fn with_gap(self, separator: &str, report: &Report) -> Self {
        let Some(gap) = &report.gap else { return self };
        let label = format!("{}{separator}longest gap {}", self.label, units::micros(gap.length_us));
        Self { label, band: Some(gap.from_s..gap.from_s + gap.length_us / 1e6), ..self }
    }
}

/// Whether a report has anything to plot.
pub fn has_latencies(report: &Report) -> bool {
    report.samples() > 0 || has_ramp(report)
}

fn has_ramp(report: &Report) -> bool {
    report.ramp.iter().any(|step| step.latency_us.p99 > 0.0)
}

/// Plots one report, or several in one chart, and returns the text of an SVG file. Each report comes with its name for
/// the legend.
///
/// # Errors
///
/// [`CliError::Plot`], or [`CliError::Conflict`] if none of them has a latency.
pub fn svg(reports: &[(String, Report)]) -> Result<String, CliError> {
    if !reports.iter().any(|(_, report)| has_latencies(report)) {
        return Err(CliError::Conflict("there is nothing to plot: the reports have no latencies".into()));
    }
    let mut text = String::new();
    draw(&mut text, reports).map_err(|error| CliError::Plot(error.to_string()))?;
    Ok(text)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type DrawResult = Result<(), DrawingAreaErrorKind<std::io::Error>>;

fn draw(text: &mut String, reports: &[(String, Report)]) -> DrawResult {
    let ramp_height = if reports.iter().any(|(_, report)| has_ramp(report)) { RAMP_HEIGHT } else { 0 };
    let root = SVGBackend::with_string(text, (SIZE.0, SIZE.1 + ramp_height)).into_drawing_area();
    root.fill(&WHITE)?;
    let root = root.margin(12, 12, 12, 12);
    let (heading, charts) = root.split_vertically(44);
    let title = title(reports);
    // A letter is about half as wide as the font is high.
    let title_size = (2 * SIZE.0 / title.chars().count().max(1) as u32).min(17);
    heading.draw_text(&title, &(FONT, title_size).into_text_style(&heading).color(&INK), (8, 6))?;
    heading.draw_text(&subtitle(reports), &(FONT, 13).into_text_style(&heading).color(&INK.mix(0.7)), (8, 27))?;
    let (top, charts) = charts.split_vertically(ramp_height);
    rate_chart(&top, reports)?;
    let (upper, lower) = charts.split_vertically(446);
    let lower = lower.margin(14, 0, 0, 0);
    percentile_chart(&upper, reports)?;
    time_chart(&lower, reports)?;
    root.present()
}

/// The title: the full description of a single run, or the scenario and the names of several.
fn title(reports: &[(String, Report)]) -> String {
    let [(_, first), others @ ..] = reports else { return String::new() };
    let names = reports.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>().join(", ");
    match others {
        [] => table::headline(first),
        _ if others.iter().all(|(_, other)| other.scenario == first.scenario) => format!("{}: {names}", first.scenario),
        _ => names,
    }
}

/// The subtitle, which explains the figures: the machine, the commit, and a note on the pacing.
fn subtitle(reports: &[(String, Report)]) -> String {
    let (_, report) = &reports[0];
    let machine = format!("{} cores of {}, commit {}", report.machine.cores, report.machine.cpu, report.commit);
    let closed = reports.iter().find_map(|(_, report)| report.note.as_deref());
    closed.map_or(machine.clone(), |note| format!("{machine}; closed loop, {note}"))
}

fn rate_chart(area: &Area, reports: &[(String, Report)]) -> DrawResult {
    let curve = |name: &str, colour, report: &Report, of: fn(&Latency) -> f64| {
        let mut steps: Vec<_> =
            report.ramp.iter().filter(|step| !step.repeated && of(&step.latency_us) > 0.0).collect();
        steps.sort_by(|a, b| a.rate_per_s.total_cmp(&b.rate_per_s));
        let points: Vec<_> = steps.iter().map(|step| (step.rate_per_s, of(&step.latency_us))).collect();
        let mark = steps.iter().rposition(|step| step.held).map(|at| points[at]);
        let result = mark.map_or("no rate passed".into(), |(per_s, _)| format!("passes up to {}", units::rate(per_s)));
        Curve { mark, ..Curve::new(format!("{name} ({result})"), colour, points) }
    };
    let (caption, curves): (_, Vec<_>) = match reports {
        [(_, report)] => {
            let median = Curve { label: "p50".into(), ..curve("", COLOURS[0], report, |latency| latency.p50) };
            ("Latency over rate", vec![median, curve("p99", COLOURS[1], report, |latency| latency.p99)])
        }
        _ => {
            let ramps = reports.iter().zip(COLOURS.into_iter().cycle()).filter(|((_, report), _)| has_ramp(report));
            (
                "p99 over rate",
                ramps.map(|((name, report), colour)| curve(name, colour, report, |latency| latency.p99)).collect(),
            )
        }
    };
    let x = Rates(Decades::around(curves.iter().flat_map(|curve| &curve.points).map(|point| point.0)));
    chart(area, caption, "messages due per second", x, &curves)
}

fn percentile_chart(area: &Area, reports: &[(String, Report)]) -> DrawResult {
    let curves: Vec<_> = reports
        .iter()
        .zip(COLOURS.iter().cycle())
        .map(|((name, report), colour)| {
            let samples = report.samples() as f64;
            // The longest latency is plotted where one in `samples` is longer than all others.
            let nines = |quantile: f64| -((1.0 - quantile).max(1.0 / samples)).log10();
            let points = report.percentiles.iter().map(|point| (nines(point.quantile), point.us)).collect();
            let rate = units::rate(report.rate_per_s);
            Curve::new(format!("{name} ({}, {rate})", report.driver), *colour, points)
        })
        .collect();
    let x = Nines::up_to(curves.iter().flat_map(|curve| &curve.points).map(|point| point.0));
    chart(area, "Latency by percentile", "percentile", x, &curves)
}

fn time_chart(area: &Area, reports: &[(String, Report)]) -> DrawResult {
    type OfSecond = fn(&super::report::Second) -> f64;
    const OF_ONE: [(&str, OfSecond); 3] = [("p50", |s| s.p50_us), ("p99", |s| s.p99_us), ("max", |s| s.max_us)];
    let series = |report: &Report, of: OfSecond| -> Vec<(f64, f64)> {
        let seconds = report.seconds.iter().zip(1_u32..);
        seconds.map(|(second, at)| (f64::from(at), of(second))).filter(|point| point.1 > 0.0).collect()
    };
    let (caption, curves): (_, Vec<_>) = match reports {
        [(_, report)] => {
            let curves = OF_ONE
                .iter()
                .zip(COLOURS)
                .map(|((label, of), colour)| Curve::new((*label).into(), colour, series(report, *of)));
            let gap =
                report.gap.is_some().then(|| Curve::new(String::new(), COLOURS[3], Vec::new()).with_gap("", report));
            ("Latency over time, each second", curves.chain(gap).collect())
        }
        _ => {
            let curves = reports.iter().zip(COLOURS.iter().cycle()).map(|((name, report), colour)| {
                Curve::new(name.clone(), *colour, series(report, |second| second.p99_us)).with_gap(", ", report)
            });
            ("p99 over time, each second", curves.collect())
        }
    };
    let band_ends = curves.iter().filter_map(|curve| Some(curve.band.as_ref()?.end));
    let x = Seconds::up_to(curves.iter().flat_map(|curve| &curve.points).map(|point| point.0).chain(band_ends));
    chart(area, caption, "second", x, &curves)
}

/// Draws a chart with latency on its y axis, below its caption and legend.
fn chart<X>(area: &Area, caption: &str, x_label: &str, x: X, curves: &[Curve]) -> DrawResult
where
    X: Ranged<ValueType = f64> + ValueFormatter<f64>,
{
    if curves.iter().all(|curve| curve.points.is_empty()) {
        return Ok(());
    }
    let (_, area) = area.split_vertically(draw_heading(area, caption, curves)?);
    let y = Decades::around(curves.iter().flat_map(|curve| &curve.points).map(|point| point.1));
    let height = y.range();
    let mut chart = ChartBuilder::on(&area)
        .margin_right(MARGIN_RIGHT)
        .x_label_area_size(50)
        .y_label_area_size(MARGIN_LEFT)
        .build_cartesian_2d(x, y)?;
    chart
        .configure_mesh()
        .x_desc(x_label)
        .y_desc("latency")
        .axis_desc_style((FONT, 14).into_text_style(&area).color(&INK))
        .label_style((FONT, 13).into_text_style(&area).color(&INK))
        .axis_style(INK)
        .bold_line_style(GRID)
        .light_line_style(TRANSPARENT)
        .draw()?;
    for Curve { colour, points, mark, band, .. } in curves {
        let corners = band.iter().map(|band| [(band.start, height.start), (band.end, height.end)]);
        chart.draw_series(corners.map(|corners| Rectangle::new(corners, colour.mix(0.25).filled())))?;
        chart.draw_series(mark.map(|point| Circle::new(point, 5, colour.filled())))?;
        chart.draw_series(LineSeries::new(points.iter().copied(), colour.stroke_width(2)))?;
        // A run of one second is a point, not a line.
        if let [point] = points.as_slice() {
            chart.draw_series([Circle::new(*point, 3, colour.filled())])?;
        }
    }
    Ok(())
}

/// Draws a chart's caption and, beside it, the legend, where it covers no curve. Returns their height.
fn draw_heading(area: &Area, caption: &str, curves: &[Curve]) -> Result<u32, DrawingAreaErrorKind<std::io::Error>> {
    const ROW: i32 = 22;
    const DASH: i32 = 22;
    const GAP: i32 = 8;
    let captions = (FONT, 17).into_text_style(area).color(&INK);
    let labels = (FONT, 14).into_text_style(area).color(&INK);
    // Without an installed font the width of text is an estimate, and some fonts run wider.
    let width = |text: &str, style: &TextStyle| {
        let (width, _) = area.estimate_text_size(text, style)?;
        Ok::<_, DrawingAreaErrorKind<std::io::Error>>((f64::from(width) * 1.25) as i32)
    };
    let (area_width, _) = area.dim_in_pixel();
    let right = area_width as i32 - MARGIN_RIGHT;
    area.draw_text(caption, &captions, (MARGIN_LEFT, 2))?;
    let left = MARGIN_LEFT + width(caption, &captions)? + 3 * GAP;
    let (mut x, mut y) = (left, 2);
    for Curve { label, colour, .. } in curves {
        let entry = DASH + GAP + width(label, &labels)? + 2 * GAP;
        if x > left && x + entry > right {
            (x, y) = (left, y + ROW);
        }
        let dash = [(x, y + ROW / 2 - 2), (x + DASH, y + ROW / 2 - 2)];
        area.draw(&PathElement::new(dash, colour.stroke_width(3)))?;
        area.draw_text(label, &labels, (x + DASH + GAP, y + 2))?;
        x += entry;
    }
    Ok((y + ROW + GAP) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::report::example;

    #[test]
    fn one_report_is_drawn_with_its_median_p99_and_max() {
        let svg = svg(&[("a".into(), example())]).unwrap();
        for text in ["<svg", "request-reply · queen", "99%", "10 ms", "p50", "p99", "max", "percentile", "second"] {
            assert!(svg.contains(text), "{text} in {svg}");
        }
    }

    #[test]
    fn each_report_has_a_curve_in_its_own_colour() {
        let svg = svg(&[("ours".into(), example()), ("theirs".into(), example())]).unwrap();
        for text in
            ["ours (queen, 50.0/s)", "theirs (queen, 50.0/s)", "request-reply: ours, theirs", "#0072B2", "#D55E00"]
        {
            assert!(svg.contains(text), "{text} in {svg}");
        }
    }

    #[test]
    fn reports_without_latencies_are_not_plotted() {
        let report = Report { percentiles: Vec::new(), ..example() };
        let error = svg(&[("a".into(), report)]).unwrap_err().to_string();
        assert!(error.contains("nothing to plot"), "{error}");
    }
}
