//! The floating addresses of IngressClasses.
//!
//! A class gets its addresses as a Gateway does. Its routes answer only there, also while the addresses are pending,
//! because such a class is often for a private network. The routes of the packaged class also answer on the nodes, and
//! only this class can get its address from [another load balancer](crate::front_service).

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use super::addresses::{Request, assigned, is_load_balancer, service};
use super::{Problem, Translator};
use crate::front_service::{self, Address, AddressRequest};
use crate::rule::Source;
use crate::settings::list;
use crate::table::Frontend;
use crate::trust::fingerprint;
use crate::{CLASS, CONTROLLER};
use skiff_base::hex::hex;
use skiff_object::Key;
use skiff_object::kind::{INGRESS_CLASS, SERVICE};
use skiff_object::view::ingress::is_front_service;
use skiff_object::view::servicelb::{self, DEFAULT_POOL, IPS_ANNOTATION, NODES_POOL, POOL_ANNOTATION};
use skiff_object::view::{IngressClass, Service};

const NAMESPACE: &str = "kube-system";

#[derive(Default)]
pub struct Classes {
    /// Only the classes that ask for addresses are here.
    by_name: HashMap<String, Class>,
    /// The names of those classes, by the keys of their routes.
    of_routes: HashMap<Key, String>,
}

struct Class {
    source: Source,
    frontend: Frontend,
    service: Key,
    /// It is `None` if the annotations are invalid, or if another load balancer gives the addresses.
    request: Option<AddressRequest>,
    addresses: Result<Vec<IpAddr>, Problem>,
}

impl Translator<'_> {
    pub(super) fn read_class_addresses(&mut self) {
        for (index, source) in self.oldest_first(&[&INGRESS_CLASS]).into_iter().enumerate() {
            let is_own = source.object.view::<IngressClass>().spec.controller == CONTROLLER;
            if is_own && self.read_other_balancer(&source) {
                continue;
            }
            let Some(request) = self.address_request(&source).filter(|_| is_own) else { continue };

            let name = source.object.key().name().to_owned();
            let id = hex(&fingerprint([&name])[..4]);
            let service = SERVICE.key(NAMESPACE, &format!("ingress-{:.40}-{id}", name.replace('.', "-")));
            self.out.references.services.insert(service.clone());
            let stored = self.inputs.services.get::<Service>(&service);
            let addresses =
                request.clone().and_then(|request| assigned(service.name(), stored.as_deref(), request.ips));

            let frontend = if name == CLASS { Frontend::Shared } else { Frontend::Class(index) };
            match &addresses {
                Ok(addresses) if frontend != Frontend::Shared => {
                    self.out.table.addresses.extend(addresses.iter().map(|it| (*it, frontend)))
                }
                Ok(_) => (),
                Err(problem) => self.warn(&source, problem.clone()),
            }
            self.out.published.extend(addresses.clone());
            self.classes.by_name.insert(name, Class { source, frontend, service, request: request.ok(), addresses });
        }
    }

    /// Returns whether the class has a Service for another load balancer. Nodes need not know, since its connections
    /// arrive at their own addresses.
    fn read_other_balancer(&mut self, source: &Source) -> bool {
        if source.object.key().name() != CLASS || self.inputs.addresses.is_none() {
            return false;
        }
        let service = front_service::key();
        self.out.references.services.insert(service.clone());
        let stored = self.inputs.services.object(&service).filter(|stored| is_front_service(stored));
        let Some(stored) = stored.filter(|stored| is_load_balancer(stored)) else { return false };

        let assigned = servicelb::addresses(&stored.view::<Service>());
        let message = format!("waiting for a load balancer to give Service {NAMESPACE}/{} an address", service.name());
        let pending = Problem("AddressNotAssigned", message);
        match self.address_request(source) {
            Some(Err(problem)) => self.warn(source, problem),
            Some(Ok(_)) if assigned.is_empty() => self.warn(source, pending.clone()),
            // The cluster may have no load balancer at all, and nobody has asked for an address.
            _ => (),
        }

        let addresses = if assigned.is_empty() { Err(pending) } else { Ok(assigned) };
        self.out.published.extend(addresses.clone());
        let class = Class { source: source.clone(), frontend: Frontend::Shared, service, request: None, addresses };
        self.classes.by_name.insert(CLASS.to_owned(), class);
        true
    }

    /// Returns the pool and the addresses that a class asks for, or `None` if it shares the addresses of the nodes.
    fn address_request(&self, class: &Source) -> Option<Result<AddressRequest, Problem>> {
        let meta = class.object.meta();
        let parsed = list(meta.annotation(IPS_ANNOTATION).unwrap_or_default()).map(str::parse).collect();
        let Ok::<Vec<IpAddr>, _>(mut requested) = parsed else {
            return Some(Err(Problem("InvalidAnnotation", format!("{IPS_ANNOTATION} must list IP addresses"))));
        };
        let mut pool = meta.annotation(POOL_ANNOTATION).map(str::trim);

        if class.object.key().name() == CLASS && pool.is_none() && requested.is_empty() {
            let chart = &self.routers.state.chart;
            pool = chart.pool.as_deref();
            // The load balancer of k3s has only the addresses of the nodes, so users name one of those.
            let of_nodes = self.inputs.addresses.unwrap_or_default();
            requested.extend(chart.addresses.iter().filter(|address| !of_nodes.contains(address)));
        }
        let pool = pool.filter(|pool| !pool.eq_ignore_ascii_case(NODES_POOL));
        let request = AddressRequest { pool: pool.map(str::to_owned), ips: requested };
        (request.pool.is_some() || !request.ips.is_empty()).then_some(Ok(request))
    }

    pub(super) fn join_class(&mut self, route: &Source, name: &str) {
        let Some(class) = self.classes.by_name.get(name) else { return };
        let problem = class.addresses.clone().err().filter(|_| class.frontend != Frontend::Shared);
        self.classes.of_routes.insert(route.object.key().clone(), name.to_owned());
        if let Some(Problem(_, why)) = problem {
            self.warn(route, Problem("AddressNotAssigned", format!("IngressClass {name} has no address: {why}")));
        }
    }

    pub(super) fn frontend_of(&self, route: &Source) -> Frontend {
        self.class_of(route).map_or(Frontend::Shared, |class| class.frontend)
    }

    /// Returns `None` if the route publishes the addresses of the nodes.
    pub(super) fn addresses_of(&self, route: &Source) -> Option<Vec<IpAddr>> {
        let class = self.class_of(route)?;
        class.addresses.clone().ok().or((class.frontend != Frontend::Shared).then(Vec::new))
    }

    fn class_of(&self, route: &Source) -> Option<&Class> {
        self.classes.by_name.get(self.classes.of_routes.get(route.object.key())?)
    }

    /// Has to follow all routes, since a Service lists their ports.
    pub(super) fn reserve_class_addresses(&mut self) {
        self.out.front_service = self.inputs.addresses.and_then(|_| self.wanted_front_service());
        for class in self.classes.by_name.values().filter(|_| self.inputs.addresses.is_some()) {
            let Some(AddressRequest { pool, ips: addresses }) = &class.request else { continue };
            let pool = pool.as_deref().unwrap_or(DEFAULT_POOL);
            let ports = self.with_usual_ports(self.open_ports(class.frontend));
            let request =
                Request { pool, addresses, ports, labels: Default::default(), annotations: Default::default() };
            self.out.services.insert(class.service.clone(), service(&class.service, &class.source, request));
        }
    }

    /// Unless the class asks for an address, the Service begins with the first route. A cluster from before the defaults
    /// of k3s gets none, since its Ingresses would no longer publish the nodes.
    fn wanted_front_service(&self) -> Option<front_service::Wanted> {
        let object = self.inputs.routes.object(&INGRESS_CLASS.key("", CLASS))?.clone();
        let class = Source { kind: &INGRESS_CLASS, object };
        let state = &self.routers.state;
        let mut open_ports = self.open_ports(Frontend::Shared);
        let has_begun = !open_ports.is_empty() || self.inputs.services.object(&front_service::key()).is_some();
        let is_annotated =
            [POOL_ANNOTATION, IPS_ANNOTATION].iter().any(|key| class.object.meta().annotation(key).is_some());

        let address = match self.address_request(&class) {
            Some(Err(_)) => Address::Unreadable,
            Some(Ok(request)) if is_annotated || !state.chart.has_no_balancer => Address::Requested(request),
            _ if !(state.has_k3s_defaults && state.serves_resources && has_begun) => return None,
            _ if is_annotated || state.chart.has_no_balancer => Address::None,
            _ => Address::Optional,
        };

        let unexposed = state.chart.entry_points.values().filter(|entry_point| entry_point.is_only_on_host);
        for port in unexposed.filter_map(|entry_point| entry_point.port) {
            open_ports.remove(&port);
        }
        Some(front_service::Wanted { class, ports: self.with_usual_ports(open_ports.clone()), open_ports, address })
    }

    fn open_ports(&self, frontend: Frontend) -> BTreeSet<u16> {
        self.out.table.ports.keys().filter(|(_, at)| *at == frontend).map(|(port, _)| *port).collect()
    }

    fn with_usual_ports(&self, mut ports: BTreeSet<u16>) -> BTreeSet<u16> {
        let settings = &self.out.table.settings;
        ports.extend([settings.http_port, settings.https_port]);
        ports
    }
}
