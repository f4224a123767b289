//! Translates IngressRouteTCPs, which relay connections by port or by the server name of TLS.

use std::sync::Arc;

use http::StatusCode;

use super::entry_points::Served;
use super::fields::{Field, Read};
use super::middlewares::Chain;
use super::references::within;
use super::{http::priority, rules};
use crate::reservation::Certificate;
use crate::rule::{Backend, Filter, Policy, Protocol, Rule, Source};
use crate::table::Stream;
use crate::traefik::MIDDLEWARE_TCP;
use crate::traefik::syntax::{self, Term};
use crate::translate::ingress::Claims;
use crate::translate::limits::Limit;
use crate::translate::{Problem, Translator};
use crate::trust::TlsOptions;

const ROUTE_FIELDS: [&str; 5] = ["match", "middlewares", "priority", "services", "syntax"];
const SERVICE_FIELDS: [&str; 7] = ["name", "namespace", "nativeLB", "nodePortLB", "port", "terminationDelay", "weight"];

impl Translator<'_> {
    pub(super) fn tcp_route_object(&mut self, served: &Served, claims: &mut Claims) {
        let source = &served.source;
        let tree = source.object.tree();
        let spec = Field::spec(&tree);
        let routes = spec.at("routes").items().map_err(|problem| self.warn(source, problem)).unwrap_or_default();

        let of_object = self.router_spec(source, &spec, claims);
        for route in &routes {
            let rule = of_object.clone().and_then(|options| self.tcp_rule(source, route, options));
            if let Err(Problem(reason, why)) = self.add_stream(served, &spec, route, rule) {
                self.warn(source, Problem(reason, format!("{why}; its connections are closed")));
            }
        }
    }

    /// A route with a problem still takes its names, so that another route does not get its clients.
    fn add_stream(&mut self, served: &Served, spec: &Field<'_>, route: &Field<'_>, rule: Read<Arc<Rule>>) -> Read<()> {
        let source = &served.source;
        let has_tls = spec.at("tls").given().is_some();
        let names = server_names(&route.at("match"), has_tls);
        let problem = names.as_ref().err().or(rule.as_ref().err()).cloned();

        let stream = Stream {
            rule: rule
                .ok()
                .filter(|_| problem.is_none())
                .unwrap_or_else(|| self.closed_rule(source, StatusCode::SERVICE_UNAVAILABLE)),
            priority: priority(route)?,
            ends_tls: has_tls && !spec.at("tls").at("passthrough").flag()?,
        };
        let listed = || syntax::arguments_of(route.at("match").long_text(), "hostsni").into_iter();
        let names = names.unwrap_or_else(|_| listed().filter_map(|name| server_name(&name).ok()).collect());
        self.usage.reserve(source, Limit::Routes, names.len() * served.ports.len())?;

        for name in names {
            if !self.may_use_host(source, &name, Certificate::Other) {
                continue;
            }
            for key in &served.ports {
                let Some(port) = self.out.table.ports.get_mut(key) else { continue };
                let known = port.streams.get_or_insert(&name, || stream.clone());
                if stream.priority > known.priority {
                    *known = stream.clone();
                }
            }
        }
        problem.map_or(Ok(()), Err)
    }

    fn tcp_rule(
        &mut self,
        source: &Source,
        route: &Field<'_>,
        tls_options: Option<Arc<TlsOptions>>,
    ) -> Read<Arc<Rule>> {
        route.allow(&ROUTE_FIELDS)?;
        let mut chain = Chain::default();
        for reference in route.at("middlewares").items()? {
            let middleware = self.referenced(source, &MIDDLEWARE_TCP, &reference)?;
            let read = || allow_lists(&middleware).map(Chain::of).map_err(within(&middleware));
            chain.extend(self.routers.chains.entry(middleware.object.key().clone()).or_insert_with(read).clone()?)?;
        }

        let mut backends = Vec::new();
        for service in route.at("services").items()? {
            service.allow(&SERVICE_FIELDS)?;
            let upstream = self.service_upstream(source, &service, Some(Protocol::Http))?;
            let weight = service.at("weight").number()?.unwrap_or(1);
            backends.push(Backend { weight, filters: Vec::new(), upstream: Ok(upstream) });
        }
        Ok(self.rule(source, chain.filters, backends, Policy { tls_options, ..Policy::default() }))
    }
}

fn allow_lists(middleware: &Source) -> Read<Vec<Filter>> {
    let tree = middleware.object.tree();
    let spec = Field::spec(&tree);
    spec.allow(&["ipAllowList", "ipWhiteList"])?;

    let list = |(_, list): &(&str, Field<'_>)| {
        list.allow(&["sourceRange"])?;
        Ok(Filter::Allow(list.at("sourceRange").networks()?.into()))
    };
    spec.entries()?.iter().map(list).collect()
}

/// An empty name stands for all.
fn server_names(rule: &Field<'_>, has_tls: bool) -> Read<Vec<String>> {
    let mut names = Vec::new();
    let mut terms = vec![syntax::parse(rule.long_text()).map_err(|error| rule.failed(error))?];
    while let Some(term) = terms.pop() {
        match term {
            Term::Any(any) => terms.extend(any),
            Term::Call(matcher, arguments) if matcher == "hostsni" => {
                for argument in arguments {
                    names.push(server_name(&argument).map_err(|why| rule.failed(why))?);
                }
            }
            _ => return Err(rule.failed("only HostSNI and || are supported")),
        }
    }

    if !has_tls && names.iter().any(|name| !name.is_empty()) {
        return Err(rule.invalid("HostSNI(`*`) in a route without TLS"));
    }
    Ok(names)
}

fn server_name(argument: &str) -> Result<String, String> {
    if argument == "*" { Ok(String::new()) } else { rules::host(argument) }
}
