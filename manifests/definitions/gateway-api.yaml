# Schemas of gateway.networking.k8s.io, in the format of src/control_plane/controllers/addons/definitions.rs.
# They have the fields and defaults of the standard channel. To stay small, they have no descriptions and no CEL rules.
revision: 1
annotations:
  api-approved.kubernetes.io: unapproved, compact schema packaged with skiff

shared:
- &text {type: string}
- &texts {type: array, items: *text}
- &labels {type: object, additionalProperties: *text}
- &any {type: object, x-kubernetes-preserve-unknown-fields: true}
- &name {type: string, minLength: 1, maxLength: 253}
- &namespace {type: string, pattern: '^[a-z0-9-]+$'}
- &host {type: string, maxLength: 253, pattern: '^(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)*$'}
- &hosts {type: array, maxItems: 16, items: *host}
- &port {type: integer, minimum: 1, maximum: 65535}
- &count {type: integer, minimum: 0, maximum: 2147483647}
- &duration {type: string, pattern: '^(\d+(ms|s|m|h))+$'}
- &ownGroup {type: string, default: gateway.networking.k8s.io}
- &coreGroup {type: string, default: ""}
- &matchType {type: string, default: Exact, enum: [Exact, RegularExpression]}
- &reference {type: object, required: [group, kind, name], properties: {group: *text, kind: *text, name: *name, namespace: *namespace}}
- &service {group: *coreGroup, kind: {type: string, default: Service}, name: *name, namespace: *namespace, port: *port}
- &backend {<<: *service, weight: {type: integer, default: 1, minimum: 0, maximum: 1000000}}
- &parents
  type: array
  maxItems: 32
  items:
    type: object
    required: [name]
    properties: {group: *ownGroup, kind: {type: string, default: Gateway}, name: *name, namespace: *namespace, sectionName: *name, port: *port}
- &valueMatches {type: array, maxItems: 16, items: {type: object, required: [name, value], properties: {type: *matchType, name: *name, value: *text}}}
- &headers {type: array, maxItems: 16, items: {type: object, required: [name, value], properties: {name: *name, value: *text}}}
- &headerModifier {type: object, properties: {set: *headers, add: *headers, remove: *texts}}
- &pathModifier
  type: object
  required: [type]
  properties: {type: {type: string, enum: [ReplaceFullPath, ReplacePrefixMatch]}, replaceFullPath: *text, replacePrefixMatch: *text}
- &commonFilters
  requestHeaderModifier: *headerModifier
  responseHeaderModifier: *headerModifier
  extensionRef: *reference
  requestMirror:
    type: object
    required: [backendRef]
    properties:
      backendRef: {type: object, required: [name], properties: *service}
      percent: {type: integer, minimum: 0, maximum: 100}
      fraction: {type: object, required: [numerator], properties: {numerator: *count, denominator: {<<: *count, minimum: 1, default: 100}}}
- &grpcFilters
  type: array
  maxItems: 16
  items:
    type: object
    required: [type]
    properties:
      <<: *commonFilters
      type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef]}
- &httpFilters
  type: array
  maxItems: 16
  items:
    type: object
    required: [type]
    properties:
      <<: *commonFilters
      type: {type: string, enum: [RequestHeaderModifier, ResponseHeaderModifier, RequestMirror, ExtensionRef, RequestRedirect, URLRewrite, CORS]}
      urlRewrite: {type: object, properties: {hostname: *host, path: *pathModifier}}
      requestRedirect:
        type: object
        properties:
          scheme: {type: string, enum: [http, https]}
          hostname: *host
          port: *port
          path: *pathModifier
          statusCode: {type: integer, default: 302, enum: [301, 302, 303, 307, 308]}
      cors:
        type: object
        properties:
          allowOrigins: *texts
          allowMethods: *texts
          allowHeaders: *texts
          exposeHeaders: *texts
          allowCredentials: {type: boolean}
          maxAge: {<<: *count, default: 5}
- &selector
  type: object
  properties:
    matchLabels: *labels
    matchExpressions: {type: array, items: {type: object, required: [key, operator], properties: {key: *text, operator: *text, values: *texts}}}
- &secret {type: object, required: [name], properties: {group: *coreGroup, kind: {type: string, default: Secret}, name: *name, namespace: *namespace}}
- &local {group: *text, kind: *name, name: *name}
- &frontend
  type: object
  properties:
    validation:
      type: object
      required: [caCertificateRefs]
      properties:
        caCertificateRefs: {type: array, minItems: 1, maxItems: 16, items: *reference}
        mode: {type: string, default: AllowValidOnly, enum: [AllowValidOnly, AllowInsecureFallback]}
- &routeColumns [{name: Hostnames, type: string, jsonPath: .spec.hostnames}]

GatewayClass:
  versions: [v1, v1beta1]
  names: {shortNames: [gc], categories: [gateway-api]}
  columns:
  - {name: Controller, type: string, jsonPath: .spec.controllerName}
  - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
  properties:
    status: *any
    spec: {type: object, required: [controllerName], properties: {controllerName: *name, description: *text, parametersRef: *reference}}

Gateway:
  versions: [v1, v1beta1]
  names: {shortNames: [gtw], categories: [gateway-api]}
  columns:
  - {name: Class, type: string, jsonPath: .spec.gatewayClassName}
  - {name: Address, type: string, jsonPath: '.status.addresses[0].value'}
  - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
  properties:
    status: *any
    spec:
      type: object
      required: [gatewayClassName, listeners]
      properties:
        gatewayClassName: *name
        addresses: {type: array, maxItems: 16, items: {type: object, properties: {type: {type: string, default: IPAddress}, value: *text}}}
        infrastructure: {type: object, properties: {labels: *labels, annotations: *labels, parametersRef: *reference}}
        allowedListeners:
          type: object
          properties:
            namespaces: {type: object, properties: {from: {type: string, default: None, enum: [None, Same, All, Selector]}, selector: *selector}}
        tls:
          type: object
          properties:
            backend: {type: object, properties: {clientCertificateRef: *secret}}
            frontend:
              type: object
              required: [default]
              properties:
                default: *frontend
                perPort: {type: array, maxItems: 64, items: {type: object, required: [port, tls], properties: {port: *port, tls: *frontend}}}
        listeners: &listeners
          type: array
          minItems: 1
          maxItems: 64
          x-kubernetes-list-type: map
          x-kubernetes-list-map-keys: [name]
          items:
            type: object
            required: [name, port, protocol]
            properties:
              name: *name
              hostname: *host
              port: *port
              protocol: *name
              tls:
                type: object
                properties:
                  mode: {type: string, default: Terminate, enum: [Terminate, Passthrough]}
                  options: *labels
                  certificateRefs: {type: array, maxItems: 64, items: *secret}
              allowedRoutes:
                type: object
                default: {namespaces: {from: Same}}
                properties:
                  kinds: {type: array, maxItems: 8, items: {type: object, required: [kind], properties: {group: *ownGroup, kind: *name}}}
                  namespaces:
                    type: object
                    default: {from: Same}
                    properties:
                      from: {type: string, default: Same, enum: [Same, All, Selector]}
                      selector: *selector

ListenerSet:
  versions: [v1]
  names: {shortNames: [lset], categories: [gateway-api]}
  columns:
  - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
  - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
  properties:
    status: *any
    spec:
      type: object
      required: [parentRef, listeners]
      properties:
        parentRef: {type: object, required: [name], properties: {group: *ownGroup, kind: {type: string, default: Gateway}, name: *name, namespace: *namespace}}
        listeners: *listeners

HTTPRoute:
  versions: [v1, v1beta1]
  names: {categories: [gateway-api]}
  columns: *routeColumns
  properties:
    status: *any
    spec:
      type: object
      properties:
        parentRefs: *parents
        hostnames: *hosts
        rules:
          type: array
          maxItems: 16
          default: [{matches: [{path: &root {type: PathPrefix, value: /}}]}]
          items:
            type: object
            properties:
              name: *name
              filters: *httpFilters
              backendRefs: {type: array, maxItems: 16, items: {type: object, required: [name], properties: {<<: *backend, filters: *httpFilters}}}
              timeouts: {type: object, properties: {request: *duration, backendRequest: *duration}}
              matches:
                type: array
                maxItems: 64
                default: [{path: *root}]
                items:
                  type: object
                  properties:
                    method: {type: string, enum: [GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS, CONNECT, TRACE]}
                    headers: *valueMatches
                    queryParams: *valueMatches
                    path:
                      type: object
                      default: *root
                      properties:
                        type: {type: string, default: PathPrefix, enum: [PathPrefix, Exact, RegularExpression]}
                        value: {type: string, default: /, maxLength: 1024}

GRPCRoute:
  versions: [v1]
  names: {categories: [gateway-api]}
  columns: *routeColumns
  properties:
    status: *any
    spec:
      type: object
      properties:
        parentRefs: *parents
        hostnames: *hosts
        rules:
          type: array
          maxItems: 16
          items:
            type: object
            properties:
              name: *name
              filters: *grpcFilters
              backendRefs: {type: array, maxItems: 16, items: {type: object, required: [name], properties: {<<: *backend, filters: *grpcFilters}}}
              matches:
                type: array
                maxItems: 64
                items:
                  type: object
                  properties:
                    method: {type: object, properties: {type: *matchType, service: *text, method: *text}}
                    headers: *valueMatches

TLSRoute:
  versions: [v1, v1alpha3, v1alpha2]
  names: {categories: [gateway-api]}
  columns: *routeColumns
  properties:
    status: *any
    spec:
      type: object
      required: [rules]
      properties:
        parentRefs: *parents
        hostnames: *hosts
        rules: &streamRules
          type: array
          minItems: 1
          maxItems: 1
          items:
            type: object
            required: [backendRefs]
            properties:
              name: *name
              backendRefs: {type: array, maxItems: 16, items: {type: object, required: [name], properties: *backend}}

TCPRoute:
  versions: [v1, v1alpha2]
  names: {categories: [gateway-api]}
  properties:
    status: *any
    spec: {type: object, required: [rules], properties: {parentRefs: *parents, rules: *streamRules}}

BackendTLSPolicy:
  versions: [v1]
  names: {shortNames: [btlspolicy], categories: [gateway-api]}
  properties:
    status: *any
    spec:
      type: object
      required: [targetRefs, validation]
      properties:
        options: *labels
        targetRefs: {type: array, minItems: 1, maxItems: 16, items: {type: object, required: [group, kind, name], properties: {<<: *local, sectionName: *name}}}
        validation:
          type: object
          required: [hostname]
          properties:
            hostname: *host
            wellKnownCACertificates: *name
            caCertificateRefs: {type: array, maxItems: 8, items: {type: object, required: [group, kind, name], properties: *local}}
            subjectAltNames:
              type: array
              maxItems: 5
              items: {type: object, required: [type], properties: {type: {type: string, enum: [Hostname, URI]}, hostname: *host, uri: *name}}

ReferenceGrant:
  versions: [v1, v1beta1]
  names: {shortNames: [refgrant], categories: [gateway-api]}
  properties:
    spec:
      type: object
      required: [from, to]
      properties:
        from: {type: array, maxItems: 16, items: {type: object, required: [group, kind, namespace], properties: {group: *text, kind: *name, namespace: *namespace}}}
        to: {type: array, maxItems: 16, items: {type: object, required: [group, kind], properties: {group: *text, kind: *name, name: *name}}}
