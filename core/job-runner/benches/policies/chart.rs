//! Plots the cumulative distribution of waiting times as an SVG.

use std::fmt::Write;

use crate::Line;

const LEFT: f64 = 60.0;
const TOP: f64 = 60.0;
const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 300.0;
const COLOURS: [&str; 4] = ["#1b6ca8", "#2a9d3f", "#c4372b", "#8e44ad"];
/// The tick marks of the logarithmic time axis, with their labels.
const MARKS: [(f64, &str); 5] = [
    (1.0, "1 min"),
    (10.0, "10 min"),
    (60.0, "1 h"),
    (1_440.0, "1 day"),
    (14_400.0, "10 days"),
];

fn across(minutes: f64) -> f64 {
    let last = MARKS[MARKS.len() - 1].0;
    LEFT + minutes.max(1.0).log10() / last.log10() * WIDTH
}

fn up(share: f64) -> f64 {
    TOP + HEIGHT * (1.0 - share)
}

pub fn svg(lines: &[Line]) -> String {
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {:.0} {:.0}\" \
         font-family=\"sans-serif\" font-size=\"13\" fill=\"#222\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"16\" y=\"24\" font-size=\"17\">Jobs that waited no longer than</text>\n",
        LEFT + WIDTH + 40.0,
        TOP + HEIGHT + 40.0
    );
    for share in [0.0, 0.25, 0.5, 0.75, 1.0] {
        let (y, right) = (up(share), LEFT + WIDTH);
        put(
            &mut out,
            &format!("<path d=\"M{LEFT} {y}H{right}\" stroke=\"#ddd\"/>"),
        );
        let percent = share * 100.0;
        let text = format!(
            "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">",
            LEFT - 8.0,
            y + 4.0
        );
        put(&mut out, &format!("{text}{percent:.0} %</text>"));
    }
    for (minutes, name) in MARKS {
        let (x, y) = (across(minutes), TOP + HEIGHT + 20.0);
        put(
            &mut out,
            &format!("<text x=\"{x:.0}\" y=\"{y}\" text-anchor=\"middle\">{name}</text>"),
        );
    }
    for (place, (line, colour)) in lines.iter().zip(COLOURS).enumerate() {
        let count = line.waits.len();
        let mut path = String::new();
        // Plotting every hundredth job gives a smooth enough line.
        for job in (0..count).step_by(count.div_ceil(100)).chain([count - 1]) {
            let command = if path.is_empty() { 'M' } else { 'L' };
            let (x, y) = (across(line.waits[job]), up((job + 1) as f64 / count as f64));
            // Writing to a String cannot fail.
            let _ = write!(path, "{command}{x:.1} {y:.1}");
        }
        let stroke = format!("fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"");
        put(&mut out, &format!("<path d=\"{path}\" {stroke}/>"));
        let x = LEFT + place as f64 * 150.0;
        let text = format!("<text x=\"{x}\" y=\"46\" fill=\"{colour}\">");
        put(&mut out, &format!("{text}{}</text>", line.name));
    }
    out + "</svg>\n"
}

fn put(out: &mut String, element: &str) {
    out.push_str(element);
    out.push('\n');
}
