//! UPDATE_NAMESRV_CONFIG (318), GET_NAMESRV_CONFIG (319).

use quorate_base::model::limits;
use quorate_config::properties;
use quorate_protocol::remoting::Command;

use super::{Result, success};
use crate::settings::Settings;

pub(crate) async fn update(settings: &Settings, request: &Command) -> Result {
    let body = request.body.to_bytes();
    limits::CONFIG_UPDATE.check(body.len())?;
    if body.is_empty() {
        return Ok(success());
    }
    Ok(success().with_warnings(&settings.update(&properties::decode(&body)).await?))
}

pub(crate) fn get(settings: &Settings) -> Command {
    success().with_body(settings.current().to_properties())
}
