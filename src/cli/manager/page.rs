//! `shard-manager page`: serves the operator's page on this machine until Ctrl-C.

use super::Ask;
use crate::cli::config::ConfigOptions;
use crate::cli::{Exit, Failure, Signals, show};
use crate::page::local::{LocalPage, Options};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(super) struct PageArgs {
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    ask: Ask,
}

pub(super) async fn run(PageArgs { options, ask }: PageArgs, config: ConfigOptions) -> Result<Exit, Failure> {
    let asked = ask.clone().find(&config).await?;
    let mut signals = Signals::listen()?;
    let json = asked.json;
    let page = LocalPage::start(options, asked, Some((ask, config))).await?;
    show(&json!({ "link": page.link }), json, || {
        format!("Open {}\n\nThe link logs in, so keep it to yourself. Ctrl-C ends the page.", page.link)
    })?;
    signals.recv().await;
    Ok(Exit::Fine)
}
