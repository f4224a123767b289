# Routes for answers-as-traefik-does.sh. compare.py asks for each host that stands in backquotes.
apiVersion: v1
kind: List
items:
- {apiVersion: v1, kind: Secret, metadata: {name: users}, stringData: {users: "ann:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\n"}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: password}, spec: {basicAuth: {secret: users, removeHeader: true, headerField: X-User}}}
- apiVersion: traefik.io/v1alpha1
  kind: Middleware
  metadata: {name: sso}
  spec: {forwardAuth: {address: "http://198.18.0.254:8009/verify", authResponseHeaders: [X-User]}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: lan}, spec: {ipAllowList: {sourceRange: [192.0.2.0/24]}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: lab}, spec: {ipWhiteList: {sourceRange: [198.18.0.254]}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: strip}, spec: {stripPrefix: {prefixes: [/api, /admin/]}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: strip-pattern}, spec: {stripPrefixRegex: {regex: ["/[a-z]+/v[0-9]+"]}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: add}, spec: {addPrefix: {prefix: /app}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: replace}, spec: {replacePath: {path: /index}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: rewrite}, spec: {replacePathRegex: {regex: "^/api/(.*)", replacement: "/new/${1}"}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: https}, spec: {redirectScheme: {scheme: https, permanent: true}}}
- apiVersion: traefik.io/v1alpha1
  kind: Middleware
  metadata: {name: moved}
  spec: {redirectRegex: {regex: "^https?://[^/]+/admin(.*)", replacement: "https://elsewhere.test/panel${1}"}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: small}, spec: {buffering: {maxRequestBodyBytes: 10}}}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: zip}, spec: {compress: {minResponseBodyBytes: 10}}}
- apiVersion: traefik.io/v1alpha1
  kind: Middleware
  metadata: {name: secure}
  spec:
    headers:
      frameDeny: true
      contentTypeNosniff: true
      browserXssFilter: true
      referrerPolicy: same-origin
      stsSeconds: 60
      stsPreload: true
      customRequestHeaders: {X-Forwarded-Proto: https, X-To: ""}
      customResponseHeaders: {X-Robots-Tag: none, X-Backend-Version: ""}
- apiVersion: traefik.io/v1alpha1
  kind: Middleware
  metadata: {name: cors}
  spec:
    headers: {accessControlAllowOriginList: ["https://app.test"], accessControlAllowMethods: [GET, PUT], accessControlMaxAge: 100, addVaryHeader: true}
- {apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: all}, spec: {chain: {middlewares: [{name: lab}, {name: strip}, {name: sso}, {name: secure}]}}}
- apiVersion: traefik.io/v1alpha1
  kind: IngressRoute
  metadata: {name: plain}
  spec:
    entryPoints: [web]
    routes:
    - {match: "Host(`rules.test`) || Host(`www.rules.test`)", priority: 1, services: &a [{name: a, port: 8001}]}
    - {match: "Host(`rules.test`) && PathPrefix(`/api`) && !Method(`POST`)", services: &b [{name: b, port: 8002}]}
    - {match: "Host(`rules.test`) && (Path(`/admin`) || PathRegexp(`^/api/v[0-9]+/.*[.]json$`))", services: &c [{name: c, port: 8003}]}
    - {match: "Host(`www.rules.test`) && (Header(`X-To`, `c`) || Query(`to`, `c`))", services: *c}
    - {match: "Host(`www.rules.test`) && HeaderRegexp(`Origin`, `^https://`) && ClientIP(`198.18.0.0/24`)", services: *b}
    - {match: "HostRegexp(`^[a-z]+[.]many[.]test$`)", services: *a}
    - {match: "Host(`one.many.test`)", services: *b}
    - {match: "Host(`old.test`, `older.test`) && PathPrefix(`/api/{version:v[0-9]+}`, `/admin`)", syntax: v2, services: *a}
    - {match: "Host(`old.test`) && Headers(`X-To`, `c`) && Method(`GET`, `POST`)", syntax: v2, services: *c}
    - {match: "Host(`password.test`)", services: *a}
    - {match: "Host(`password.test`) && PathPrefix(`/admin`)", middlewares: [{name: password}], services: *a}
    - {match: "Host(`sso.test`)", middlewares: [{name: sso}], services: *a}
    - {match: "Host(`sso.test`) && PathPrefix(`/api`)", services: *a}
    - {match: "Host(`lan.test`)", services: *a}
    - {match: "Host(`lan.test`) && Path(`/admin`)", middlewares: [{name: lan}], services: *a}
    - {match: "Host(`strip.test`)", middlewares: [{name: strip}], services: *a}
    - {match: "Host(`pattern.test`)", middlewares: [{name: strip-pattern}, {name: add}], services: *a}
    - {match: "Host(`replace.test`)", middlewares: [{name: replace}], services: *a}
    - {match: "Host(`rewrite.test`)", middlewares: [{name: rewrite}], services: *a}
    - {match: "Host(`https.test`)", middlewares: [{name: https}], services: [{name: noop@internal, kind: TraefikService}]}
    - {match: "Host(`moved.test`)", middlewares: [{name: moved}], services: *a}
    - {match: "Host(`small.test`)", middlewares: [{name: small}], services: *a}
    - {match: "Host(`zip.test`)", middlewares: [{name: zip}], services: *a}
    - {match: "Host(`cors.test`)", middlewares: [{name: cors}], services: *a}
    - {match: "Host(`chain.test`)", middlewares: [{name: all}], services: *a}
- apiVersion: traefik.io/v1alpha1
  kind: IngressRoute
  metadata: {name: secure}
  spec:
    entryPoints: [websecure]
    routes:
    - {match: "Host(`https.test`)", middlewares: [{name: secure}], services: *b}
    - {match: "Host(`secure.test`) && PathPrefix(`/admin`)", middlewares: [{name: sso}], services: *c}
    tls: {}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  metadata:
    name: annotated
    annotations: {traefik.ingress.kubernetes.io/router.middlewares: "default-password@kubernetescrd, default-strip@kubernetescrd"}
  spec:
    # It has the host `ingress.test`.
    rules: [{host: ingress.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: b, port: {number: 8002}}}}]}}]
