# Schemas of traefik.io and traefik.containo.us, in the format of src/control_plane/controllers/addons/definitions.rs.
# They keep every field. The ingress then sees a guard that it does not know, and a real Traefik can use these definitions.
revision: 1
annotations:
  skiff.io/schema: keeps unknown fields

shared:
- &any
  versions: [v1alpha1]
  properties:
    spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
- &route
  <<: *any
  columns:
  - {name: Match, type: string, jsonPath: '.spec.routes[0].match'}

IngressRoute: *route
IngressRouteTCP: *route
IngressRouteUDP: *any
Middleware: *any
MiddlewareTCP: *any
ServersTransport: *any
ServersTransportTCP: *any
TLSOption: *any
TLSStore: *any
TraefikService: *any
