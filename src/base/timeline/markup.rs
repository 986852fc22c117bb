//! Writes SVG elements, and escapes text for SVG and HTML.

use std::fmt::Write as _;

/// The style sheet of a page around a plot.
pub const STYLE: &str = "body{font:14px/1.45 sans-serif;margin:24px;max-width:1540px;color:#222}\
                     table{border-collapse:collapse;margin:8px 0}td,th{border:1px solid #ccc;padding:3px 8px;\
                     text-align:left;vertical-align:top}code,pre{background:#f4f4f4;padding:1px 4px}\
                     .pass{color:#17803d}.fail{color:#b91c1c}.unknown{color:#b45309}h1 span{font-weight:bold}";

/// Red, green, blue.
pub(super) type Color = [u8; 3];

/// The distance from the top of a line of text to its baseline.
const ASCENT: f64 = 9.0;

pub(super) struct Svg(String);

impl Svg {
    pub(super) fn new((width, height): (u32, u32)) -> Self {
        Self(format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" font-family=\"monospace\" font-size=\"11\">\n"
        ))
    }

    pub(super) fn finish(mut self) -> String {
        self.0.push_str("</svg>\n");
        self.0
    }

    pub(super) fn rect(&mut self, at: (f64, f64), size: (f64, f64), [r, g, b]: Color, opacity: f64) {
        let (x, y, w, h) = (at.0, at.1, size.0, size.1);
        let _ = writeln!(
            self.0,
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{w:.1}\" height=\"{h:.1}\" fill=\"#{r:02x}{g:02x}{b:02x}\" \
             fill-opacity=\"{opacity:.2}\"/>"
        );
    }

    pub(super) fn line(&mut self, from: (f64, f64), to: (f64, f64), [r, g, b]: Color) {
        let _ = writeln!(
            self.0,
            "<line x1=\"{:.1}\" y1=\"{:.1}\" x2=\"{:.1}\" y2=\"{:.1}\" stroke=\"#{r:02x}{g:02x}{b:02x}\"/>",
            from.0, from.1, to.0, to.1
        );
    }

    /// Writes a line of text whose upper left corner is `at`.
    pub(super) fn text(&mut self, at: (f64, f64), text: &str, [r, g, b]: Color) {
        let text = escape(text);
        let (x, y) = (at.0, at.1 + ASCENT);
        let _ =
            writeln!(self.0, "<text x=\"{x:.1}\" y=\"{y:.1}\" fill=\"#{r:02x}{g:02x}{b:02x}\">{text}</text>");
    }
}

/// Escapes the content of an element.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
