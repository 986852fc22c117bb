//! The files of the pages, embedded in the executable.

use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Uri};
use axum::response::{IntoResponse, Response};

use super::error::{Error, Result};

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "style.css",
    "api.js",
    "app.js",
    "body-view.js",
    "chart.js",
    "dialog.js",
    "dom.js",
    "form.js",
    "format.js",
    "history-view.js",
    "i18n.js",
    "list.js",
    "message-view.js",
    "panel.js",
    "table.js",
    "zh.js",
    "pages/cluster.js",
    "pages/dead-letters.js",
    "pages/doctor.js",
    "pages/drain.js",
    "pages/group-config.js",
    "pages/group-lag.js",
    "pages/groups.js",
    "pages/lite-topics.js",
    "pages/maintenance.js",
    "pages/messages.js",
    "pages/pending.js",
    "pages/quotas.js",
    "pages/sign-in.js",
    "pages/topic-config.js",
    "pages/topics.js",
    "pages/users.js",
];

pub(super) async fn serve(method: Method, uri: Uri) -> Result<Response> {
    let path = uri.path();
    let wanted = if path == "/" { "index.html" } else { path.trim_start_matches('/') };
    let file = FILES.iter().find(|(name, _)| *name == wanted);
    let Some((name, text)) = file.filter(|_| [Method::GET, Method::HEAD].contains(&method)) else {
        return Err(Error::not_found(format!("no route for {method} {path}")));
    };
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(([(CONTENT_TYPE, content_type)], *text).into_response())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use quorate_base::env::Disk;

    use super::*;

    #[test]
    fn every_page_file_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("console/web");
        let on_disk: BTreeSet<_> = [root.clone(), root.join("pages")]
            .iter()
            .flat_map(|directory| Disk::real().list(directory).unwrap())
            .filter(|path| {
                path.extension().is_some_and(|kind| ["html", "css", "svg", "js"].iter().any(|k| kind == *k))
            })
            .collect();
        assert_eq!(on_disk, FILES.iter().map(|(name, _)| root.join(name)).collect());
    }
}
