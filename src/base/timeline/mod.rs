//! Plots the faults, latency, throughput, leaders and lag of a run over time, for the chaos suite and `quorate up`.

mod markup;

use std::time::Duration;

use markup::{Color, Svg};
pub use markup::{STYLE, escape};

const WIDTH: f64 = 1500.0;
const LEFT: f64 = 160.0;
const RIGHT: f64 = 20.0;
const BAND: f64 = 13.0;
const LATENCY: f64 = 180.0;
const RATE: f64 = 90.0;
const STRIP: f64 = 14.0;
const LAG: f64 = 80.0;
const GAP: f64 = 22.0;

const BLACK: Color = [40, 40, 40];
const GREY: Color = [190, 190, 190];
const BLUE: Color = [40, 110, 190];
const RED: Color = [200, 40, 40];
const ORANGE: Color = [230, 150, 40];
const GREEN: Color = [50, 150, 80];
const BANDS: [Color; 6] =
    [[214, 120, 120], [120, 160, 214], [150, 190, 120], [210, 170, 100], [170, 130, 200], [120, 190, 190]];
const NODES: [Color; 6] = [BLUE, GREEN, ORANGE, [150, 80, 180], [90, 90, 90], RED];

/// The data of the plot. Times are in seconds since the start of the run.
#[derive(Debug)]
pub struct Plot {
    pub title: String,
    pub length: Duration,
    /// The names of the replicas.
    pub nodes: Vec<String>,
    pub windows: Vec<Band>,
    /// The completion time, latency and outcome of each send.
    pub sends: Vec<(f64, f64, Outcome)>,
    /// The number of sends that each of those stands for.
    pub weight: u32,
    pub samples: Vec<Sample>,
}

/// A fault.
#[derive(Debug)]
pub struct Band {
    pub name: String,
    /// Selects the color.
    pub kind: usize,
    pub start: f64,
    pub stop: f64,
    pub took_effect: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged,
    Failed,
    Unknown,
}

/// The state of a replica at one time.
#[derive(Debug, Clone)]
pub struct Sample {
    pub node: usize,
    pub time: Duration,
    pub leads: bool,
    pub term: u64,
    /// In entries.
    pub lag: u64,
}

impl Plot {
    fn size(&self) -> (u32, u32) {
        let bands = self.lanes().1.max(1) as f64 * BAND;
        let strips = self.nodes.len() as f64 * STRIP;
        (WIDTH as u32, (GAP * 6.5 + bands + LATENCY + RATE + strips + LAG) as u32)
    }

    pub fn to_svg(&self) -> String {
        let mut svg = Svg::new(self.size());
        self.draw(&mut svg);
        svg.finish()
    }

    fn draw(&self, svg: &mut Svg) {
        let (width, height) = self.size();
        svg.rect((0.0, 0.0), (f64::from(width), f64::from(height)), [255; 3], 1.0);
        svg.text((10.0, 6.0), &self.title, BLACK);
        let (lanes, count) = self.lanes();
        let bottom = f64::from(height) - GAP;
        let mut top = GAP;
        svg.text((10.0, top), "faults", BLACK);
        for (window, lane) in self.windows.iter().zip(&lanes) {
            let (x, to) = (self.x(window.start), self.x(window.stop));
            let color = BANDS[window.kind % BANDS.len()];
            svg.rect((x, top), (to - x, bottom - top), color, 0.06);
            let y = top + *lane as f64 * BAND;
            svg.rect((x, y), (to - x, BAND - 2.0), color, 0.9);
            let name = if window.took_effect { window.name.clone() } else { format!("({})", window.name) };
            svg.text((x + 1.0, y + 1.0), &name, BLACK);
        }
        top += count.max(1) as f64 * BAND + GAP;
        self.draw_latency(svg, top);
        top += LATENCY + GAP;
        self.draw_rate(svg, top);
        top += RATE + GAP;
        self.draw_leaders(svg, top);
        top += self.nodes.len() as f64 * STRIP + GAP;
        self.draw_lag(svg, top);
        let seconds = self.length.as_secs();
        let step =
            [5, 10, 20, 30, 60, 120, 300, 600, 1800, 3600].into_iter().find(|step| seconds / step <= 24);
        for second in (0..=seconds).step_by(step.unwrap_or(3600) as usize) {
            let x = self.x(second as f64);
            svg.line((x, bottom), (x, bottom + 4.0), BLACK);
            svg.text((x - 8.0, bottom + 7.0), &format!("{second} s"), BLACK);
        }
    }

    fn x(&self, second: f64) -> f64 {
        LEFT + (WIDTH - LEFT - RIGHT) * (second / self.length.as_secs_f64().max(1.0)).clamp(0.0, 1.0)
    }

    /// Assigns each fault a lane without overlaps. Also returns the number of lanes.
    fn lanes(&self) -> (Vec<usize>, usize) {
        let mut ends: Vec<f64> = Vec::new();
        let lanes = self.windows.iter().map(|window| {
            // Room for the name.
            let from = self.x(window.start);
            let to = self.x(window.stop).max(from + window.name.len() as f64 * 7.0 + 20.0);
            let lane = ends.iter().position(|end| *end <= from).unwrap_or(ends.len());
            if lane == ends.len() {
                ends.push(to);
            } else {
                ends[lane] = to;
            }
            lane
        });
        let lanes = lanes.collect();
        (lanes, ends.len())
    }

    fn draw_latency(&self, svg: &mut Svg, top: f64) {
        svg.text((10.0, top), "send latency", BLACK);
        svg.text((10.0, top + 24.0), "acknowledged", BLUE);
        svg.text((10.0, top + 36.0), "unknown", RED);
        svg.text((10.0, top + 48.0), "failed", ORANGE);
        // 0.1 ms to 10 s.
        let y = |seconds: f64| top + LATENCY * (1.0 - ((seconds * 10_000.0).max(1.0).log10() / 5.0).min(1.0));
        for (seconds, name) in
            [(0.0001, "0.1 ms"), (0.001, "1 ms"), (0.01, "10 ms"), (0.1, "100 ms"), (1.0, "1 s")]
        {
            svg.line((LEFT, y(seconds)), (WIDTH - RIGHT, y(seconds)), [225; 3]);
            svg.text((LEFT - 50.0, y(seconds) - 5.0), name, GREY);
        }
        // Downsampled to keep the file small.
        let keep = (self.sends.len() / 6000).max(1);
        for (number, (at, took, kind)) in self.sends.iter().enumerate() {
            let color = match kind {
                Outcome::Acknowledged => BLUE,
                Outcome::Failed => ORANGE,
                Outcome::Unknown => RED,
            };
            if *kind != Outcome::Acknowledged || number % keep == 0 {
                svg.rect((self.x(*at), y(*took)), (1.5, 1.5), color, 0.7);
            }
        }
        let mut by_second: Vec<Vec<f64>> = vec![Vec::new(); self.length.as_secs() as usize + 1];
        for (at, took, _) in self.sends.iter().filter(|(.., kind)| *kind == Outcome::Acknowledged) {
            if let Some(second) = by_second.get_mut(*at as usize) {
                second.push(*took);
            }
        }
        for (share, color) in [(0.5, BLACK), (0.99, GREEN)] {
            let mut last = None;
            for (second, took) in by_second.iter_mut().enumerate() {
                took.sort_by(f64::total_cmp);
                let at = ((took.len() as f64 * share) as usize).min(took.len().saturating_sub(1));
                let here = took.get(at).map(|took| (self.x(second as f64 + 0.5), y(*took)));
                if let (Some(last), Some(here)) = (last, here) {
                    svg.line(last, here, color);
                }
                last = here;
            }
        }
        svg.text((10.0, top + 66.0), "p50", BLACK);
        svg.text((50.0, top + 66.0), "p99", GREEN);
    }

    fn draw_rate(&self, svg: &mut Svg, top: f64) {
        let mut counts = vec![0u32; self.length.as_secs() as usize + 1];
        for (at, ..) in self.sends.iter().filter(|(.., kind)| *kind == Outcome::Acknowledged) {
            if let Some(count) = counts.get_mut(*at as usize) {
                *count += self.weight;
            }
        }
        let most = counts.iter().copied().max().unwrap_or(0).max(1);
        svg.text((10.0, top), "acknowledged/s", BLACK);
        svg.text((LEFT - 40.0, top + 14.0), &most.to_string(), GREY);
        let width = self.x(1.0) - self.x(0.0);
        for (second, count) in counts.iter().enumerate() {
            let height = RATE * f64::from(*count) / f64::from(most);
            svg.rect((self.x(second as f64), top + RATE - height), (width, height.max(0.5)), BLUE, 0.6);
        }
    }

    fn draw_leaders(&self, svg: &mut Svg, top: f64) {
        svg.text((10.0, top - 14.0), "leader and term", BLACK);
        for (node, name) in self.nodes.iter().enumerate() {
            let y = top + node as f64 * STRIP;
            svg.text((LEFT - 16.0 - 7.0 * name.len() as f64, y + 2.0), name, BLACK);
            let samples: Vec<_> = self.samples.iter().filter(|sample| sample.node == node).collect();
            let (mut term, mut labels) = (None, Vec::new());
            for (at, sample) in samples.iter().enumerate() {
                let from = sample.time.as_secs_f64();
                let next = samples.get(at + 1).map_or(from + 0.3, |next| next.time.as_secs_f64());
                // A replica that does not respond leaves a gap.
                let to = if next <= from + 1.0 { next } else { from + 0.2 };
                let color = if sample.leads { NODES[node % NODES.len()] } else { [225; 3] };
                let x = self.x(from);
                svg.rect((x, y), (self.x(to) - x, STRIP - 3.0), color, 1.0);
                if sample.leads && term != Some(sample.term) {
                    term = Some(sample.term);
                    labels.push((x, sample.term));
                }
            }
            // Drawn last, because the following samples would cover them.
            for (x, term) in labels {
                svg.text((x + 2.0, y + 1.0), &term.to_string(), [255; 3]);
            }
        }
    }

    fn draw_lag(&self, svg: &mut Svg, top: f64) {
        svg.text((10.0, top), "lag (entries)", BLACK);
        let most = self.samples.iter().map(|sample| sample.lag).max().unwrap_or(0).max(10) as f64;
        svg.text((LEFT - 50.0, top + 14.0), &most.to_string(), GREY);
        let y = |lag: u64| top + LAG * (1.0 - (1.0 + lag as f64).ln() / (1.0 + most).ln());
        for node in 0..self.nodes.len() {
            let mut last = None;
            for sample in self.samples.iter().filter(|sample| sample.node == node) {
                let here = (self.x(sample.time.as_secs_f64()), y(sample.lag));
                svg.line(last.unwrap_or(here), here, NODES[node % NODES.len()]);
                last = Some(here);
            }
        }
    }
}
