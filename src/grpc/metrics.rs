//! Latencies and status codes of gRPC calls, in the same metrics as remoting requests.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_base::metrics::{Labels, Page};
use quorate_protocol::remoting::request_metrics::Series;

use super::Method;
use super::pb::Code;

/// One series for each method that has been called.
#[derive(Debug, Default)]
pub struct CallMetrics([OnceLock<Series>; Method::ALL.len()]);

impl CallMetrics {
    pub fn record(&self, method: Method, code: Code, latency: Duration) {
        let code = if code == Code::Ok { Series::SUCCESS } else { code.into() };
        self.0[method as usize].get_or_init(Series::default).record(code, latency);
    }

    pub fn collect(&self, labels: &Labels, page: &mut Page) {
        let name = |number: i32| {
            Code::try_from(number).map_or(number.to_string(), |code| code.as_str_name().to_lowercase())
        };
        for method in Method::ALL {
            if let Some(series) = self.0[*method as usize].get() {
                series.collect(
                    &labels.and("request_code", label(*method)),
                    method.is_long_polling(),
                    name,
                    page,
                );
            }
        }
    }
}

/// Returns `grpc_send_message` for `SendMessage`.
fn label(method: Method) -> String {
    let mut label = String::from("grpc");
    for letter in method.name().chars() {
        label.extend(letter.is_uppercase().then_some('_'));
        label.push(letter.to_ascii_lowercase());
    }
    label
}
