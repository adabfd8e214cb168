//! The page of a drill, with a timeline of its faults, leaders and gaps.

use super::report::{Lane, measured};
use super::{Report, duration};
use crate::page::{Page, escape};

const LEFT: u64 = 150;
const RIGHT: u64 = 76;
const PLOT_MIN: u64 = 770;
/// The plot grows with the rounds, so that their labels do not overlap.
const PLOT_PER_ROUND: u64 = 80;
const ROW: usize = 32;
const NAME_CHARS: usize = 20;
/// The approximate width of a character of a label.
const CHAR: u64 = 7;
const LEADER_COLOURS: [&str; 5] = ["#9fb3c8", "#2f6fab", "#7fb2e0", "#1b3f66", "#7d6bb0"];
const GREEN: &str = "#b9e0c4";
const AMBER: &str = "#e08a00";
const RED: &str = "#c0392b";

impl Report {
    /// Renders the report as one self-contained page.
    pub fn html(&self) -> String {
        let mut page = Page::new("Failover drill", &self.verdict.to_string());
        for problem in self.findings.iter().filter(|it| it.count > 0) {
            let first = problem.details().next().unwrap_or_default();
            page.paragraph(&format!("Expected that {}, but: {first}.", problem.promise));
        }
        for error in &self.errors {
            page.paragraph(&format!("Error: {error}."));
        }
        if self.findings.is_empty() {
            page.listing("About this drill", &self.about.to_string());
            return page.finish();
        }
        page.figure(&Timeline::draw(self));
        page.paragraph(&format!(
            "Amber marks a gap, in which a probe waited or a framework was disconnected. Red marks \
             one above the limit of {}.",
            duration(self.max_gap_ms)
        ));
        page.findings(&self.findings);
        let rounds = self.rounds.iter().map(|it| {
            let fault = format!("{}. {}", it.number, it.round.title());
            let leader = it.new_leader.map_or("none".to_owned(), |it| it.to_string());
            let gaps = it.gaps_ms.values().copied().chain([it.frameworks_ms]);
            [fault, leader]
                .into_iter()
                .chain(gaps.map(measured))
                .collect()
        });
        let probes = Vec::from_iter(self.probes.iter().map(|it| it.name.as_str()));
        let titles = [&["round", "new leader"][..], &probes, &["frameworks"]].concat();
        page.table("Longest gaps", &titles, &Vec::from_iter(rounds));
        let numbers = Vec::from_iter(self.rounds.iter().map(|it| it.number.to_string()));
        let titles = ["round"]
            .into_iter()
            .chain(numbers.iter().map(String::as_str));
        page.table("In each round", &Vec::from_iter(titles), &self.by_round());
        let losses = self.agent_losses();
        if !losses.is_empty() {
            page.listing("Recovery", &losses.join("\n"));
        }
        let frameworks = self.frameworks.iter().map(|it| {
            vec![
                it.name.clone(),
                it.id.clone().unwrap_or_default(),
                measured(it.longest_gap_ms),
            ]
        });
        page.table(
            "Frameworks",
            &["name", "ID", "longest absence"],
            &Vec::from_iter(frameworks),
        );
        page.listing("Plan", &self.about.plan);
        page.listing("About this drill", &self.about.to_string());
        page.finish()
    }
}

struct Timeline<'a> {
    report: &'a Report,
    svg: String,
    plot: u64,
    /// The top of the bars of the current row.
    y: usize,
    /// The horizontal ranges that the labels of the current row cover.
    labels: Vec<(u64, u64)>,
}

impl<'a> Timeline<'a> {
    fn draw(report: &'a Report) -> String {
        let plot = PLOT_MIN.max(PLOT_PER_ROUND * report.rounds.len() as u64);
        let height = ROW * (3 + report.probes.len() + report.frameworks.len()) + 24;
        let svg = format!(
            "<svg width={} height={height} role=img aria-label='Timeline of the drill'>\n",
            LEFT + plot + RIGHT
        );
        let mut timeline = Self {
            report,
            svg,
            plot,
            y: 0,
            labels: Vec::new(),
        };
        timeline.faults(height - 2 * ROW);
        timeline.leaders();
        for lane in report.probes.iter().chain(&report.frameworks) {
            timeline.lane(lane);
        }
        timeline.axis();
        timeline.svg + "</svg>"
    }

    fn faults(&mut self, height: usize) {
        self.row("fault", "longest");
        for round in self.report.rounds.iter().map(|it| &it.round) {
            let times = (
                round.begin_ms,
                round.end_ms().unwrap_or(self.report.duration_ms),
            );
            let name = format!("{} {}", round.fault, round.member);
            self.bar(times, height, "#0000000d", &name);
            self.bar(times, 10, "#555", &name);
            self.label(round.begin_ms, &name);
        }
    }

    fn leaders(&mut self) {
        self.row("leader", "");
        let elections = &self.report.elections;
        let ends = elections.iter().skip(1);
        let ends = ends.map(|it| it.at_ms.saturating_sub(it.leaderless_ms.unwrap_or(0)));
        for (election, end_ms) in elections.iter().zip(ends.chain([self.report.duration_ms])) {
            let colour = LEADER_COLOURS[election.member as usize % LEADER_COLOURS.len()];
            let name = election.member.to_string();
            self.bar(
                (election.at_ms, end_ms),
                10,
                colour,
                &format!("member {name}"),
            );
            self.label(election.at_ms, &name);
        }
    }

    fn lane(&mut self, lane: &Lane) {
        let kind = if lane.id.is_some() { "framework " } else { "" };
        self.row(
            &format!("{kind}{}", lane.name),
            &measured(lane.longest_gap_ms),
        );
        let Some(observed) = lane.observed else {
            self.bar((0, self.report.duration_ms), 10, "#ddd", "unchecked");
            return self.label(0, "unchecked");
        };
        self.bar((observed.begin_ms, observed.end_ms), 10, GREEN, &lane.name);
        let mut gaps = lane.gaps.clone();
        gaps.sort_by_key(|it| std::cmp::Reverse(it.length_ms()));
        for gap in gaps {
            let colour = if gap.length_ms() > self.report.max_gap_ms {
                RED
            } else {
                AMBER
            };
            let length = duration(gap.length_ms());
            self.bar((gap.begin_ms, gap.end_ms), 10, colour, &length);
            self.label(gap.begin_ms, &length);
        }
    }

    fn axis(&mut self) {
        self.row("", "");
        self.y += 8;
        let seconds = self.report.duration_ms / 1000;
        let mut steps = [1, 2, 5, 10, 30, 60, 300, 600].into_iter();
        let step = steps
            .find(|it| seconds / it <= self.plot / 60)
            .unwrap_or(3600);
        for second in (0..=seconds / step).map(|it| it * step) {
            let (x, y) = (self.x(second * 1000), self.y - 22);
            self.svg += &format!("<path d='M{x} {y}v6' stroke='#888'/>");
            self.label(second * 1000, &format!("{second} s"));
        }
    }

    fn x(&self, at_ms: u64) -> u64 {
        LEFT + at_ms * self.plot / self.report.duration_ms.max(1)
    }

    fn row(&mut self, name: &str, summary: &str) {
        self.y += ROW;
        self.labels.clear();
        let name = escape(&String::from_iter(name.chars().take(NAME_CHARS)));
        let (right, y) = (LEFT + self.plot + RIGHT - 10, self.y + 9);
        self.svg += &format!(
            "<text x=10 y={y} font-size=12>{name}</text>\
             <text x={right} y={y} font-size=12 text-anchor=end>{summary}</text>\n"
        );
    }

    fn bar(&mut self, (begin_ms, end_ms): (u64, u64), height: usize, colour: &str, title: &str) {
        let (x, y, title) = (self.x(begin_ms), self.y, escape(title));
        let width = self.x(end_ms).saturating_sub(x).max(2);
        self.svg += &format!(
            "<rect x={x} y={y} width={width} height={height} fill='{colour}'>\
             <title>{title}</title></rect>\n"
        );
    }

    /// Writes above the current row, unless another label is in the way.
    fn label(&mut self, at_ms: u64, text: &str) {
        let (x, y) = (self.x(at_ms), self.y - 4);
        let end = x + CHAR * text.len() as u64;
        if self.labels.iter().all(|it| it.1 < x || end < it.0) {
            self.labels.push((x, end));
            self.svg += &format!("<text x={x} y={y} fill='#555'>{}</text>\n", escape(text));
        }
    }
}
