//! Line charts as inline SVG. Positions are percentages, so a chart takes any width while its text keeps its size.

/// Values outside these limits are not drawn, because a report file may have been edited by hand.
const VALUE_MAX: f64 = 1e15;
const LOG_VALUE_MIN: f64 = 1e-3;
/// A line with more points than this has no markers.
const MARKERS_MAX: usize = 24;

/// How an axis is divided and labelled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scale {
    /// From zero.
    Linear,
    /// The time since the start, from zero.
    Seconds,
    /// Microseconds, logarithmic.
    Latency,
    /// 1 / (1 - quantile), logarithmic.
    Percentile,
}

/// One line. A point that can't be drawn, such as NaN, leaves a gap.
pub(super) struct Series {
    pub(super) colour: usize,
    pub(super) dashed: bool,
    pub(super) points: Vec<(f64, f64)>,
}

struct Axis {
    scale: Scale,
    /// Invariant: there are at least two ticks, in ascending order. The first and last ticks are the ends of the axis.
    ticks: Vec<f64>,
}

/// The SVG of a chart, or none if it has no point. `name` must be safe in HTML.
pub(super) fn render(name: &str, (x, y): (Scale, Scale), series: &[Series]) -> Option<String> {
    let drawn = move |point: &(f64, f64)| x.shows(point.0) && y.shows(point.1);
    let points = || series.iter().flat_map(|series| series.points.iter().copied()).filter(drawn);
    let (x, y) = (Axis::over(x, points().map(|point| point.0))?, Axis::over(y, points().map(|point| point.1))?);
    let mut svg = format!("<svg role='img' aria-label='{name}'>");
    for (index, &tick) in x.ticks.iter().enumerate() {
        let at = x.percent(tick);
        svg += &format!("<line x1='{at:.2}%' x2='{at:.2}%' y2='100%'/>");
        if x.ticks.len() <= 6 || index % 2 == 0 {
            svg += &format!("<text x='{at:.2}%' y='100%' dy='18' text-anchor='middle'>{}</text>", x.scale.label(tick));
        }
    }
    for &tick in &y.ticks {
        let at = 100.0 - y.percent(tick);
        svg += &format!("<line x2='100%' y1='{at:.2}%' y2='{at:.2}%'/>");
        svg += &format!("<text x='-6' y='{at:.2}%' dy='4' text-anchor='end'>{}</text>", y.scale.label(tick));
    }
    for Series { colour, dashed, points } in series {
        let (mut path, mut markers) = (String::new(), String::new());
        for piece in points.split(|point| !drawn(point)) {
            for (index, point) in piece.iter().enumerate() {
                let (left, top) = (x.percent(point.0), 100.0 - y.percent(point.1));
                path += &format!("{}{left:.2} {top:.2}", if index == 0 { 'M' } else { 'L' });
                if points.len() <= MARKERS_MAX || piece.len() == 1 {
                    markers += &format!("<circle cx='{left:.2}%' cy='{top:.2}%' r='2.5'/>");
                }
            }
        }
        let dashes = if *dashed { " stroke-dasharray='5 4'" } else { "" };
        svg += &format!("<g class='c{colour}'><svg viewBox='0 0 100 100' preserveAspectRatio='none'>");
        svg += &format!("<path d='{path}'{dashes}/></svg>{markers}</g>");
    }
    Some(svg + "</svg>")
}

impl Scale {
    const fn is_linear(self) -> bool {
        matches!(self, Scale::Linear | Scale::Seconds)
    }

    fn shows(self, value: f64) -> bool {
        (if self.is_linear() { 0.0 } else { LOG_VALUE_MIN }..VALUE_MAX).contains(&value)
    }

    fn label(self, tick: f64) -> String {
        let units = match self {
            Scale::Linear => ["", "k", "M"],
            Scale::Seconds => return format!("{} s", tick as f32),
            Scale::Latency => [" us", " ms", " s"],
            Scale::Percentile => {
                let decimals = (tick.log10().round() as usize).saturating_sub(2);
                return format!("{:.decimals$}", 100.0 - 100.0 / tick);
            }
        };
        let unit = usize::from(tick >= 1e3) + usize::from(tick >= 1e6);
        format!("{}{}", (tick / 1e3_f64.powi(unit as i32)) as f32, units[unit])
    }
}

impl Axis {
    fn over(scale: Scale, values: impl Iterator<Item = f64>) -> Option<Axis> {
        let (low, high) = values.map(|value| (value, value)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))?;
        let ticks = if scale.is_linear() {
            let high = high.max(LOG_VALUE_MIN);
            let power = 10_f64.powf((high / 5.0).log10().floor());
            let step = power * [1.0, 2.0, 5.0].into_iter().find(|step| step * power * 5.0 >= high).unwrap_or(10.0);
            (0..=(high / step).ceil() as u32).map(|tick| f64::from(tick) * step).collect()
        } else {
            let first = low.log10().floor() as i32;
            (first..=(high.log10().ceil() as i32).max(first + 1)).map(|power| 10_f64.powi(power)).collect()
        };
        Some(Axis { scale, ticks })
    }

    fn percent(&self, value: f64) -> f64 {
        let (low, high) = (self.ticks[0], self.ticks[self.ticks.len() - 1]);
        100.0 * if self.scale.is_linear() { value / high } else { (value / low).log(high / low) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_use_a_log_scale_and_missing_points_leave_a_gap() {
        let points = vec![(0.0, 100.0), (1.0, 1000.0), (2.0, f64::NAN), (3.0, 1e300), (4.0, 10_000.0)];
        let svg = render("", (Scale::Linear, Scale::Latency), &[Series { colour: 0, dashed: false, points }]);
        let svg = svg.expect("it has points");
        assert!(svg.contains("'M0.00 100.00L25.00 50.00M100.00 0.00'") && svg.contains(">10 ms<"), "{svg}");
        assert_eq!([1.0, 100.0, 1e4].map(|tick| Scale::Percentile.label(tick)), ["0", "99", "99.99"]);
    }

    #[test]
    fn a_time_axis_is_linear_and_has_a_unit() {
        let points = vec![(0.0, 0.0), (0.1, 1.0), (0.4, 1.0)];
        let svg = render("", (Scale::Seconds, Scale::Linear), &[Series { colour: 0, dashed: false, points }]).unwrap();
        assert!(svg.contains("'M0.00 100.00L25.00 0.00L100.00 0.00'") && svg.contains(">0.3 s<"), "{svg}");
    }
}
