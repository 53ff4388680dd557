//! Command-line options for the settings, made from their table.

use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, builder::PossibleValuesParser,
    error::Error,
};

use crate::config::{Audience, FlagSetting, SettingDefinition, ValueKind, settings};

/// The options that `-h` shows; `--help` shows all.
const COMMON: [&str; 11] = [
    "node_id",
    "data_dir",
    "listen",
    "peer_listen",
    "peer_advertise",
    "insecure",
    "bootstrap_expect",
    "join",
    "gossip_key_file",
    "log",
    "output",
];

/// The given options, as settings.
#[derive(Debug, Default, Clone)]
pub(crate) struct SettingArgs<const IS_CLIENT: bool> {
    pub(crate) flags: Vec<FlagSetting>,
}

/// The options of `serve` and `restore`.
pub(crate) type ServerArgs = SettingArgs<false>;
/// The options of every command.
pub(crate) type ClientArgs = SettingArgs<true>;

impl<const IS_CLIENT: bool> SettingArgs<IS_CLIENT> {
    const SETTINGS: &'static [SettingDefinition] =
        settings(if IS_CLIENT { Audience::Client } else { Audience::Server });
}

impl<const IS_CLIENT: bool> Args for SettingArgs<IS_CLIENT> {
    fn augment_args(command: Command) -> Command {
        command.args(Self::SETTINGS.iter().map(|setting| option(setting, IS_CLIENT)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const IS_CLIENT: bool> FromArgMatches for SettingArgs<IS_CLIENT> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let value = |setting: &SettingDefinition| match setting.kind {
            ValueKind::Switch => matches.get_flag(setting.key).then(|| "true".to_owned()),
            _ => matches.get_one::<String>(setting.key).cloned(),
        };
        let flags =
            Self::SETTINGS.iter().filter_map(|setting| Some((setting.key, value(setting)?)));
        Ok(Self { flags: flags.collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn option(setting: &SettingDefinition, is_client: bool) -> Arg {
    let variable = setting.variables().next().filter(|_| is_client);
    let variable = variable.map_or_else(String::new, |variable| format!(" [env: {variable}]"));
    let limits = match setting.limits().replace('`', "") {
        limits if limits.is_empty() => variable,
        limits => format!("{variable} {limits}"),
    };
    // The texts are Markdown. Every page of help has the client's, and they quote as the parser does.
    let text = if is_client { setting.text.replace('`', "'") } else { setting.text.to_owned() };
    let first = text.trim().split_inclusive(". ").next().unwrap_or_default();
    // The parser requires a static name. There are few, and they are needed until the process ends.
    let flag: &'static str = setting.key.replace('_', "-").leak();
    let option = Arg::new(setting.key)
        .long(flag)
        .help(format!("{}{limits}", first.trim_end_matches(['.', ' '])))
        .long_help(format!("{}{limits}", text.trim().trim_end_matches('.')))
        .hide_short_help(!COMMON.contains(&setting.key))
        .global(is_client);
    let option = if setting.key == "output" { option.short('o') } else { option };
    match setting.kind {
        ValueKind::Switch => option.action(ArgAction::SetTrue),
        // `Config` reports the errors of all server settings at once.
        ValueKind::Word(name, words) if is_client => {
            option.value_name(name).value_parser(PossibleValuesParser::new(words()))
        }
        kind => option.value_name(kind.name()),
    }
}
