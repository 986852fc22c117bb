//! Reads JSON that an operator wrote. Errors name the line and the field, and an unknown field is an error.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};
use quorate_base::env::{Disk, decode_json};
use quorate_protocol::remoting::json::{self, Note, Place};
use serde::de::DeserializeOwned;

use crate::program::Output;

pub(super) fn read<T: DeserializeOwned>(path: &Path, out: &mut Output<'_>) -> Result<T> {
    let bytes = Disk::real().read(path).with_context(|| format!("read {}", path.display()))?;
    let text = decode_json(&bytes).map_err(|error| anyhow!("{}, {error}", path.display()))?;
    parse(&text, &path.display().to_string(), out)
}

/// Parses a document. `source` names it in errors and warnings.
pub(super) fn parse<T: DeserializeOwned>(text: &str, source: &str, out: &mut Output<'_>) -> Result<T> {
    let (value, skipped) =
        json::from_str_located(text).map_err(|(Place { line, field }, problem)| match field {
            Some(field) => anyhow!("{source}, line {line}, field \"{field}\": {problem}"),
            None => anyhow!("{source}, line {line}: {problem}"),
        })?;
    for (Place { line, field }, note) in skipped {
        let field = field.unwrap_or_default();
        match note {
            Note::UnknownField => {
                bail!("{source}, line {line}: unknown field \"{field}\"; check its spelling")
            }
            Note::Overridden => out.notice(format_args!(
                "{source}, line {line}: field \"{field}\" is ignored, because the object repeats it"
            )),
        }
    }
    Ok(value)
}
