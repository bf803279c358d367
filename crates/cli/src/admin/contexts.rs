//! `anchorhold context add|use|list|show|rm`. No command here calls a cluster or prints a key.
//!
//! Not here: the file (`context::named`).

use std::path::{Path, PathBuf};

use anchorhold_client::{AdminClient, ClientConfig};
use anchorhold_commands::context::exit::{Exit, Failure};
use anchorhold_commands::context::named::{Contexts, ContextsFile, NamedContext};
use anchorhold_commands::context::output::{self, Format};
use anchorhold_commands::context::text_file::read_key;
use anchorhold_commands::context::{CONTEXT_VARIABLE, DEMO_VARIABLE, ENDPOINTS_VARIABLE};
use anchorhold_proto::Credential;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde::Serialize;

/// `anchorhold context`.
#[derive(Args, Debug)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
    /// Output format
    #[arg(short, long, global = true, value_enum, value_name = "FORM", default_value_t)]
    output: Format,
}

#[derive(Subcommand, Debug)]
enum ContextCommand {
    /// Save a cluster's endpoints, CA file and key files under a name
    Add(AddArgs),
    /// Select the default context, for commands that name no cluster
    Use {
        /// The context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Clear the default context: commands then use the demo, or 127.0.0.1:6480
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List the contexts
    #[command(visible_alias = "ls")]
    List,
    /// Show one context
    Show {
        /// The context [default: the one that ANCHORHOLD_CONTEXT names, else the current one]
        name: Option<String>,
    },
    /// Remove a context; its key files are kept
    #[command(visible_alias = "delete")]
    Rm {
        /// The context
        name: String,
    },
}

#[derive(Args, Debug)]
struct AddArgs {
    /// Context name: letters, digits, '.', '_' and '-'
    #[arg(value_parser = parse_name)]
    name: String,
    /// Client address of a node, prefixed with https:// for TLS; may be given several times
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    endpoint: Vec<String>,
    /// The CAs to trust (PEM); turns TLS on for endpoints without a scheme
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// File whose first line is the admin key
    #[arg(long, value_name = "FILE")]
    admin_key_file: Option<PathBuf>,
    /// File whose first line is an account's key, or a token
    #[arg(long, value_name = "FILE")]
    api_key_file: Option<PathBuf>,
    /// Replace the context of this name, if there is one
    #[arg(long)]
    replace: bool,
}

#[derive(Serialize)]
struct ContextView {
    name: String,
    current: bool,
    #[serde(flatten)]
    context: NamedContext,
}

const NAME_BYTES_MAX: usize = 63;

/// Runs `anchorhold context`.
///
/// # Errors
/// Exit code 2 if the file is damaged, 4 if there is no such context, 5 if the name is taken.
pub(crate) fn run(args: ContextArgs) -> anyhow::Result<()> {
    let file = ContextsFile::of_user().ok_or_else(|| {
        let next = "set XDG_CONFIG_HOME or HOME to an absolute path";
        Failure::new(Exit::Usage, "there is no directory for the contexts", next)
    })?;
    match args.command {
        ContextCommand::Add(new) => add(&file, &new, args.output),
        ContextCommand::Use { name, none } => {
            select(&file, name.as_deref().filter(|_| !none), args.output)
        }
        ContextCommand::List => list(&file, args.output),
        ContextCommand::Show { name } => {
            let contexts = file.read()?;
            let name = name.or_else(|| variable(CONTEXT_VARIABLE)).or(contexts.current.clone());
            let name = name.ok_or_else(|| {
                let next = "name one, or select one: anchorhold context use NAME";
                Failure::new(Exit::NotFound, "no context is selected", next)
            })?;
            ContextView::of(&file, &contexts, &name)?.print(args.output)
        }
        ContextCommand::Rm { name } => remove(&file, &name, args.output),
    }
}

fn add(file: &ContextsFile, args: &AddArgs, format: Format) -> anyhow::Result<()> {
    let name = &args.name;
    let context =
        args.checked().map_err(|error| Failure::new(Exit::Usage, format!("{error:#}"), ""))?;
    let view = file.update(|contexts| {
        if contexts.contexts.insert(name.clone(), context).is_some() && !args.replace {
            let problem = format!("there is a context named {name} already");
            return Err(Failure::new(Exit::Conflict, problem, "pass --replace, or another name"));
        }
        ContextView::of(file, contexts, name)
    })?;
    view.print(format)?;
    if !view.current {
        output::tell(&format!(
            "select it: anchorhold context use {name}; or pass --context {name}"
        ));
    }
    Ok(())
}

fn select(file: &ContextsFile, name: Option<&str>, format: Format) -> anyhow::Result<()> {
    file.update(|contexts| {
        name.map(|name| contexts.get(name)).transpose()?;
        contexts.current = name.map(str::to_owned);
        Ok(())
    })?;
    output::print(format, &serde_json::json!({ "current": name }), || {
        output::facts(&[("current context", name.unwrap_or("(none)").to_owned())])
    })?;
    for name in [ENDPOINTS_VARIABLE, DEMO_VARIABLE, CONTEXT_VARIABLE] {
        if variable(name).is_some() {
            output::tell(&format!("warning: {name} is set, and overrides the current context"));
        }
    }
    Ok(())
}

fn list(file: &ContextsFile, format: Format) -> anyhow::Result<()> {
    let contexts = file.read()?;
    let views = contexts.contexts.keys().map(|name| ContextView::of(file, &contexts, name));
    let views = views.collect::<Result<Vec<_>, _>>()?;
    output::print(format, &views, || {
        let rows = views.iter().map(|view| {
            let mark = if view.current { "*" } else { "" };
            [mark.to_owned(), view.name.clone(), view.context.endpoints.join(",")]
        });
        output::table(["CURRENT", "NAME", "ENDPOINTS"], rows)
    })
}

fn remove(file: &ContextsFile, name: &str, format: Format) -> anyhow::Result<()> {
    let was_current = file.update(|contexts| {
        contexts.get(name)?;
        contexts.contexts.remove(name);
        Ok(contexts.current.take_if(|current| current == name).is_some())
    })?;
    output::print(format, &serde_json::json!({ "removed": name }), || {
        output::facts(&[("removed", name.to_owned())])
    })?;
    if was_current {
        output::tell("no context is selected; `anchorhold context use NAME` selects one");
    }
    Ok(())
}

impl AddArgs {
    /// The context with absolute paths, if a client could be made of it.
    fn checked(&self) -> anyhow::Result<NamedContext> {
        let absolute = |path: &Option<PathBuf>| path.as_ref().map(std::path::absolute).transpose();
        let context = NamedContext {
            endpoints: self.endpoint.iter().map(|it| it.trim().to_owned()).collect(),
            ca_file: absolute(&self.ca_file)?,
            admin_key_file: absolute(&self.admin_key_file)?,
            api_key_file: absolute(&self.api_key_file)?,
        };
        if let Some(path) = &context.admin_key_file {
            anyhow::ensure!(
                holds_admin_key(path).context("--admin-key-file")?,
                "--admin-key-file: {} holds no admin key (aha_...); an account's key goes into \
                 --api-key-file",
                path.display()
            );
        }
        if let Some(path) = &context.api_key_file {
            anyhow::ensure!(
                !holds_admin_key(path).context("--api-key-file")?,
                "--api-key-file: {} holds an admin key; pass it as --admin-key-file",
                path.display()
            );
        }
        // Parses the endpoints and reads the CAs, without connecting.
        AdminClient::new(ClientConfig {
            endpoints: context.endpoints.clone(),
            ca_file: context.ca_file.clone(),
            api_key: "unused".to_owned(),
            ..ClientConfig::default()
        })?;
        Ok(context)
    }
}

fn holds_admin_key(path: &Path) -> anyhow::Result<bool> {
    Ok(matches!(Credential::parse(&read_key(path)?), Some(Credential::Admin { .. })))
}

impl ContextView {
    fn of(file: &ContextsFile, contexts: &Contexts, name: &str) -> Result<Self, Failure> {
        Ok(Self {
            name: name.to_owned(),
            current: contexts.current.as_deref() == Some(name),
            context: file.resolved(contexts.get(name)?),
        })
    }

    fn print(&self, format: Format) -> anyhow::Result<()> {
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map_or_else(|| "(none)".to_owned(), |path| path.display().to_string())
        };
        output::print(format, self, || {
            output::facts(&[
                ("name", self.name.clone()),
                ("current", if self.current { "yes" } else { "no" }.to_owned()),
                ("endpoints", self.context.endpoints.join(",")),
                ("CA file", path(&self.context.ca_file)),
                ("admin key file", path(&self.context.admin_key_file)),
                ("API key file", path(&self.context.api_key_file)),
            ])
        })
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_name = text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.len() <= NAME_BYTES_MAX
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    is_name.then(|| text.to_owned()).ok_or_else(|| {
        format!(
            "use 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', first a letter or digit"
        )
    })
}
