//! Parses connection strings. The driver's parser rejects libpq's TLS parameters, and its errors can quote a password.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

/// Connection parameters, by libpq's names. None is empty.
pub(crate) type Parameters = BTreeMap<String, String>;

/// The environment variables that supply missing parameters.
const VARIABLES: &[(&str, &str)] = &[
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("options", "PGOPTIONS"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("gssencmode", "PGGSSENCMODE"),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("requiressl", "PGREQUIRESSL"),
];
/// The parameters that have an effect.
const KNOWN: &str = "application_name channel_binding connect_timeout dbname host hostaddr keepalives keepalives_idle \
    keepalives_interval keepalives_retries load_balance_hosts options password port schema search_path sslcert sslkey \
    sslmode sslnegotiation sslrootcert target_session_attrs tcp_user_timeout user";

/// Whether another parameter may restrict the connection or choose the table, perhaps under another driver's name or with a typo.
fn may_be_essential(key: &str) -> bool {
    let parts = "auth binding cert crypt database gss pass requir role schema search service ssl tls unix user";
    let names = "db dbname host hostaddr options port schema server socket";
    parts.split(' ').any(|part| key.contains(part))
        || names.split(' ').any(|name| strsim::osa_distance(name, key) <= 1)
}

/// Parses a URL or `key=value` pairs. Also returns the names of the parameters that only tune other drivers.
pub(crate) fn parse(
    text: &str,
    variables: &BTreeMap<String, String>,
) -> Result<(Parameters, Vec<String>), String> {
    let is_jdbc = text.trim().starts_with("jdbc:");
    let text = text.trim().trim_start_matches("jdbc:");
    let pairs = match text.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) {
        Some((scheme, rest)) => match scheme.split('+').next() {
            Some("postgres" | "postgresql" | "postgis" | "ecto") => parse_url(rest),
            _ => None,
        },
        None => parse_pairs(text),
    };
    let pairs = pairs.ok_or(
        "must be like postgresql://USER@HOST:PORT/NAME or \"host=HOST dbname=NAME\". Put a password into PGPASSWORD, or \
         percent-encode its special characters",
    )?;
    let defaults =
        VARIABLES.iter().filter_map(|(key, name)| Some((*key, variables.get(*name)?.as_str())));
    let given = pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let has_mode = given.clone().any(|(key, _)| key == "sslmode");
    let renamed = defaults.chain(given).filter_map(|pair| match pair {
        (_, "") => None,
        ("ssl", _) if has_mode => None,
        ("ssl", "true") if is_jdbc => Some(("sslmode", "verify-full")),
        ("ssl", "true" | "1") | ("sslmode", "no-verify") => Some(("sslmode", "require")),
        ("ssl", "false" | "0") => Some(("sslmode", "disable")),
        ("ssl", mode) => Some(("sslmode", mode)),
        ("currentSchema", names) => Some(("search_path", names)),
        ("channelBinding", mode) => Some(("channel_binding", mode)),
        ("keepalives_count", count) => Some(("keepalives_retries", count)),
        ("target_session_attrs", "primary") => Some(("target_session_attrs", "read-write")),
        pair => Some(pair),
    });
    let (mut parameters, mut ignored) = (Parameters::new(), Vec::new());
    let all: BTreeMap<&str, &str> = renamed.collect();
    for (key, value) in all.iter().map(|(key, value)| (*key, *value)) {
        match (key, value) {
            _ if KNOWN.split(' ').any(|known| known == key) => {
                parameters.insert(key.to_owned(), value.to_owned());
            }
            ("sslcertmode", "disable") => drop(parameters.insert(key.to_owned(), value.to_owned())),
            ("gssencmode", "disable" | "prefer")
            | ("sslcertmode", "allow")
            | ("requiressl", "0")
            | ("sslcompression" | "sslsni", _) => {}
            ("ssl_min_protocol_version", _) if !value.ends_with("1.3") => {}
            ("sslcrl" | "sslcrldir" | "ssl_min_protocol_version", _)
                if all.get("sslmode") == Some(&"disable") => {}
            // As in libpq, `sslmode` overrides it.
            ("requiressl", _) if all.contains_key("sslmode") => {}
            _ if may_be_essential(&key.to_lowercase()) => {
                let variable = VARIABLES
                    .iter()
                    .find(|entry| entry.0 == key && variables.contains_key(entry.1));
                let name = variable.map_or(key, |entry| entry.1);
                return Err(format!(
                    "`{name}` isn't supported, and ignoring it may be unsafe; correct or remove it"
                ));
            }
            _ => ignored.push(key.to_owned()),
        }
    }
    Ok((parameters, ignored))
}

/// Parses what follows `postgresql://`.
fn parse_url(text: &str) -> Option<Vec<(String, String)>> {
    let at = text.split('/').next()?.rfind('@');
    // In `HOST?password=a@b`, the `@` ends no login.
    let is_login =
        |at: &usize| text[..*at].split_once('?').is_none_or(|entry| !entry.1.contains('='));
    let (login, text) = match at.filter(is_login) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => ("", text),
    };
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (servers, name) = text.split_once('/').unwrap_or((text, ""));
    let mut query: Vec<_> =
        query.split('&').filter(|part| !part.is_empty()).map(|part| part.split_once('=')).collect();
    // SQLAlchemy repeats `host=HOST:PORT`. A single one may also be a folder or an IPv6 address.
    let repeated: Vec<&str> =
        query.iter().flatten().filter(|entry| entry.0 == "host").map(|entry| entry.1).collect();
    let listed = repeated.join(",").replace("%3A", ":");
    let is_list =
        repeated.len() > 1 || listed.matches(':').count() == 1 && !listed.starts_with(['/', '%']);
    query.retain(|pair| !is_list || pair.is_none_or(|entry| entry.0 != "host"));
    let usual_port = servers
        .rsplit_once(':')
        .map(|entry| entry.1)
        .filter(|text| is_list && !text.ends_with(']'));
    let servers = if is_list { &listed } else { servers }.split(',').map(|server| {
        match server.rsplit_once(':') {
            Some((host, port)) if !server.ends_with(']') => (host.trim_matches(['[', ']']), port),
            _ => (server.trim_matches(['[', ']']), usual_port.unwrap_or("")),
        }
    });
    let (hosts, ports): (Vec<&str>, Vec<&str>) = servers.unzip();
    // Both happen if the password has a slash.
    if name.contains('@') || !ports.concat().bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (host, port) = (hosts.join(","), ports.join(","));
    let fixed = [
        ("user", user),
        ("password", password),
        ("host", &host),
        ("port", &port),
        ("dbname", name),
    ];
    let decoded = fixed.into_iter().map(Some).chain(query).map(|pair| {
        let (key, value) = pair.filter(|(key, _)| is_key(key))?;
        Some((key.to_owned(), percent_decode_str(value).decode_utf8().ok()?.into_owned()))
    });
    decoded.collect()
}

fn parse_pairs(mut text: &str) -> Option<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=').filter(|(key, _)| is_key(key.trim_end()))?;
        let quoted = rest.trim_start().strip_prefix('\'');
        let (mut characters, mut value) =
            (quoted.unwrap_or(rest.trim_start()).chars(), String::new());
        loop {
            match characters.next() {
                Some('\\') => value.push(characters.next()?),
                Some('\'') if quoted.is_some() => break,
                next if quoted.is_none() && next.is_none_or(char::is_whitespace) => break,
                next => value.push(next?),
            }
        }
        // After an empty value, or with the semicolons of ADO.NET, the password would be logged as another value.
        if key.trim_end() != "password" && (value.contains(';') || value.contains("password=")) {
            return None;
        }
        pairs.push((key.trim_end().to_owned(), value));
        text = characters.as_str().trim_start();
    }
    Some(pairs)
}

fn is_key(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, variables: &[(&str, &str)]) -> String {
        let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
        let pairs = parse(text, &variables.collect()).unwrap().0.into_iter();
        pairs.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn usual_connection_strings_are_accepted() {
        for (text, expected) in [
            ("postgres://u:p%2F@h:1/d\r\n", "dbname=d host=h password=p/ port=1 user=u"),
            (
                "postgresql+asyncpg://u@x:p@?#@h/?ssl=require",
                "host=h password=p@?# sslmode=require user=u@x",
            ),
            (
                "postgres://h/d?pgbouncer=true&supa=base-pooler.x&schema=s",
                "dbname=d host=h schema=s",
            ),
            ("postgresql://h?options=endpoint%3De", "host=h options=endpoint=e"),
            (
                "jdbc:postgresql://h/?user=u@x&sslmode=verify-full&ssl=true",
                "host=h sslmode=verify-full user=u@x",
            ),
            (
                "jdbc:postgresql://h:1?password=a@b&ssl=true",
                "host=h password=a@b port=1 sslmode=verify-full",
            ),
            ("postgresql:///d?host=a:1&host=b%3A2&TimeZone=UTC", "dbname=d host=a,b port=1,2"),
            ("postgresql://:1/d?host=/a&host=/b", "dbname=d host=/a,/b port=1,1"),
            ("postgresql://h?sslmode=disable&sslcrl=a", "host=h sslmode=disable"),
            ("postgresql://[::1]:1,[::2],h:3", "host=::1,::2,h port=1,,3"),
            ("postgresql://u@/d?host=/cloudsql/a:b:c", "dbname=d host=/cloudsql/a:b:c user=u"),
            (r"host = h password='a \'b://;' port=''", "host=h password=a 'b://;"),
        ] {
            assert_eq!(parsed(text, &[]), expected);
        }
    }

    #[test]
    fn variables_supply_only_missing_parameters() {
        let variables = [("PGPASSWORD", "p"), ("PGHOST", "other"), ("PGPORT", "1"), ("PGUSER", "")];
        assert_eq!(parsed("postgresql://h", &variables), "host=h password=p port=1");
    }

    #[test]
    fn only_harmless_parameters_are_ignored() {
        let url = "postgres://h?statement_timeout=1&pool_max_conn_lifetime=1h&sslcertmode=allow";
        assert_eq!(
            parse(url, &BTreeMap::new()).unwrap().1,
            ["pool_max_conn_lifetime", "statement_timeout"]
        );
        for (key, variable) in &VARIABLES[13..] {
            assert!(
                parse(&format!("{url}&{key}=1.3"), &BTreeMap::new()).unwrap_err().contains(key)
            );
            let variables = [((*variable).to_owned(), "1.3".to_owned())].into();
            assert!(parse("host=h", &variables).unwrap_err().contains(variable));
        }
        for key in
            ["database", "sslmod", "sslaccept", "role", "searchPath", "Host", "shema", "unix_sock"]
        {
            assert!(parse(&format!("{url}&{key}=x"), &BTreeMap::new()).is_err(), "{key}");
        }
    }

    #[test]
    fn errors_do_not_quote_the_password() {
        for text in [
            "postgres://u:secret/x@h/d",
            "postgres://u:1/secret@h/d",
            "postgres://u:1/?secret@h/d?a=b",
            "mysql://u:secret@h/d",
            "password='secret",
            "host= password=secret",
            "password=my secret host=h",
            "host=h;password=secret",
        ] {
            assert!(!parse(text, &BTreeMap::new()).unwrap_err().contains("secret"), "{text}");
        }
    }
}
