//! Reads `registries.yaml`. What k3s would skip is a warning; what it would refuse is an error.

use regex_automata::meta::Regex;

use super::{Auth, DEFAULT_HOST, DEFAULT_REGISTRY, Endpoint, HostConfig, Mirror, Registries, Tls, host_of};
use skiff_object::codec::yaml::located::{Entry, Node, Problem};

impl Registries {
    /// With `mirrors_only` an invalid mirror is an error: without it, pulls would go to the registry itself.
    pub fn parse(text: &str, mirrors_only: bool, warnings: &mut Vec<Problem>) -> Result<Self, Problem> {
        let root = Node::parse(text, warnings)?;
        let mut reader = Reader { registries: Self { mirrors_only, ..Self::default() }, warnings };
        for section in root.entries()? {
            match section.key.as_str() {
                "mirrors" => section.node.entries()?.iter().try_for_each(|entry| reader.mirror(entry))?,
                "configs" => section.node.entries()?.iter().try_for_each(|entry| reader.config(entry))?,
                "auths" if section.node.entries()?.is_empty() => (),
                "auths" => reader.warn(section.line, "ignoring 'auths': move the credentials to 'configs'"),
                _ => reader.warnings.push(section.unknown(["mirrors", "configs"])),
            }
        }
        Ok(reader.registries)
    }
}

struct Reader<'a> {
    registries: Registries,
    warnings: &'a mut Vec<Problem>,
}

impl Reader<'_> {
    fn warn(&mut self, line: usize, message: impl Into<String>) {
        self.warnings.push(Problem::new(line, message));
    }

    fn skip_mirror(&mut self, line: usize, why: String) -> Result<(), Problem> {
        if self.registries.mirrors_only {
            return Err(Problem::new(line, why));
        }
        self.warn(line, format!("ignoring a mirror: {why}"));
        Ok(())
    }

    fn mirror(&mut self, entry: &Entry) -> Result<(), Problem> {
        let mut mirror = Mirror::default();
        for field in entry.node.entries()? {
            match field.key.as_str() {
                "endpoint" => {
                    for item in field.node.items() {
                        match Endpoint::try_from(item.text()?.to_owned()) {
                            Ok(endpoint) => mirror.endpoint.push(endpoint),
                            Err(why) => self.skip_mirror(item.line, why)?,
                        }
                    }
                }
                "rewrite" => mirror.rewrite = self.rewrites(&field.node)?,
                _ => self.warnings.push(field.unknown(["endpoint", "rewrite"])),
            }
        }

        match host_of(entry.key.clone()) {
            Ok(host) if host == DEFAULT_HOST => drop(self.registries.mirrors.insert(DEFAULT_REGISTRY.into(), mirror)),
            Ok(host) => drop(self.registries.mirrors.insert(host, mirror)),
            Err(why) => self.skip_mirror(entry.line, why)?,
        }
        Ok(())
    }

    fn rewrites(&mut self, rules: &Node) -> Result<Vec<(Regex, String)>, Problem> {
        // Image names are ASCII, and the binary has no Unicode tables for `\w`.
        let syntax = regex_automata::util::syntax::Config::new().unicode(false).utf8(false);
        let mut rewrites = Vec::new();
        for rule in rules.entries()? {
            match Regex::builder().syntax(syntax).build(&rule.key) {
                Ok(regex) => rewrites.push((regex, rule.node.text()?.to_owned())),
                Err(_) => self.warn(rule.line, format!("ignoring {:?}: it is not a regular expression", rule.key)),
            }
        }
        Ok(rewrites)
    }

    fn config(&mut self, entry: &Entry) -> Result<(), Problem> {
        let mut config = HostConfig::default();
        for field in entry.node.entries()? {
            match field.key.as_str() {
                "auth" | "tls" if field.node.entries()?.is_empty() => (),
                "auth" => config.auth = Some(self.auth(&field.node)?),
                "tls" => config.tls = Some(self.tls(&field.node)?),
                _ => self.warnings.push(field.unknown(["auth", "tls"])),
            }
        }

        match host_of(entry.key.clone()) {
            Ok(host) => drop(self.registries.configs.insert(host, config)),
            Err(why) => self.warn(entry.line, format!("ignoring the settings of a registry: {why}")),
        }
        Ok(())
    }

    fn auth(&mut self, fields: &Node) -> Result<Auth, Problem> {
        let mut auth = Auth::default();
        for field in fields.entries()? {
            let value = || field.node.text().map(|text| (!text.is_empty()).then(|| text.to_owned()));
            match field.key.as_str() {
                "username" => auth.username = value()?,
                "password" => auth.password = value()?,
                "auth" => auth.auth = value()?,
                "identity_token" | "identitytoken" => auth.identity_token = value()?,
                _ => self.warnings.push(field.unknown(["username", "password", "auth", "identity_token"])),
            }
        }
        Ok(auth)
    }

    fn tls(&mut self, fields: &Node) -> Result<Tls, Problem> {
        let mut tls = Tls::default();
        for field in fields.entries()? {
            match field.key.as_str() {
                "ca_file" => tls.ca_file = field.node.text()?.to_owned(),
                "cert_file" => tls.cert_file = field.node.text()?.to_owned(),
                "key_file" => tls.key_file = field.node.text()?.to_owned(),
                "insecure_skip_verify" => tls.insecure_skip_verify = field.node.boolean()?,
                _ => self.warnings.push(field.unknown(["ca_file", "cert_file", "key_file", "insecure_skip_verify"])),
            }
        }
        if tls.cert_file.is_empty() && !tls.key_file.is_empty() {
            self.warn(fields.line, "ignoring key_file: it requires cert_file");
        }
        Ok(tls)
    }
}
