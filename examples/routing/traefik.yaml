# Runs Traefik on every agent and serves the routes of all services on port 31980.
# See docs/guides/routing.md.
name: traefik
every_agent: true
mem: 256
named_ports: {http: 31980, masters: auto}
stop_grace: 15s
# Without a default certificate, Traefik generates an RSA key before it applies each change of the
# routes. On a busy agent that can take longer than a stop_delay.
command: >-
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=traefik
  -keyout default.key -out default.pem && export HAS_CERTIFICATE=1;
  exec traefik
  --entryPoints.web.address=:$PORT_HTTP
  --entryPoints.web.asDefault=true
  --entryPoints.masters.address=127.0.0.1:$PORT_MASTERS
  --providers.file.filename=masters.yaml
  --providers.file.watch=false
  --providers.http.endpoint="http://127.0.0.1:$PORT_MASTERS/services?format=traefik"
  --providers.http.pollInterval=500ms
  --providers.http.pollTimeout=2s
  --providers.providersThrottleDuration=100ms
  --ping.manualRouting=true
  --global.checkNewVersion=false
  --global.sendAnonymousUsage=false
files:
  # The HTTP provider takes one URL, so Traefik polls the masters through a local route of its own.
  masters.yaml: |
    {{- if env "HAS_CERTIFICATE" }}
    tls:
      stores:
        default:
          defaultCertificate: {certFile: default.pem, keyFile: default.key}
    {{- end }}
    http:
      routers:
        masters:
          entryPoints: [masters]
          rule: Path(`/services`)
          middlewares: [next-master]
          service: masters
        # The masters define this middleware, so the health check passes once the routes are loaded.
        loaded:
          entryPoints: [masters]
          rule: Path(`/ping`)
          middlewares: [caprock-retry@http]
          service: ping@internal
      middlewares:
        next-master:
          retry: {attempts: 3}
      services:
        # After failed polls, Traefik waits longer than a stop_delay before it polls again. So polls
        # must also succeed while no master is ready, as during an election or with slow disks.
        masters:
          failover: {service: ready, fallback: running}
        ready:
          loadBalancer:
            healthCheck: {path: /ready, interval: 1s, timeout: 900ms}
            servers: &masters
            {{- range splitList " " (env "CAPROCK_DISCOVERY") }}
              - url: {{ splitList "/services" . | first }}
            {{- end }}
        running:
          loadBalancer:
            healthCheck: {path: /health, interval: 1s, timeout: 900ms}
            servers: *masters
service:
  health: {http: /ping, port: masters, interval: 2s}
  stop_delay: 5s
