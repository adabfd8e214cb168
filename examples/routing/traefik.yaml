# Runs Traefik on every agent and serves the routes of all services on port 31980.
# gRPC routes need Traefik 3.6.22 or 3.7.6, or later. See docs/guides/routing.md.
name: traefik
every_agent: true
mem: 256
# For HTTPS, add a port named https, and a secret file in certs/ for each certificate.
named_ports: {http: 31980, masters: auto}
stop_grace: 15s
# For a proxy that serves only its own team, write `identity: true`.
identity: {all_teams: true}
# Without a default certificate, Traefik generates an RSA key before it applies each change of the
# routes. On a busy agent that can take longer than a stop_delay. The default readTimeout of one
# minute would end gRPC streams. Traefik's templates cannot read a file, so `load` puts the current
# token in front of masters.yaml. It writes to a deleted file, which is not in the sandbox.
command: >-
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 -subj /CN=traefik
  -keyout default.key -out default.pem && export HAS_CERTIFICATE=1;
  export CERTIFICATES="${PORT_HTTPS:+$(echo certs/*)}";
  exec 3> current.yaml && rm current.yaml && ln -s /proc/self/fd/3 current.yaml || exit;
  load() { token=$(cat "$CAPROCK_TOKENS/token");
  { printf '{{ $token := "%s" }}\n' "$token"; cat masters.yaml; } > current.yaml; };
  load; trap '' HUP;
  while sleep 2; do [ "$token" = "$(cat "$CAPROCK_TOKENS/token")" ] || { load; kill -HUP $$; }; done &
  exec traefik
  --entryPoints.web.address=:$PORT_HTTP
  --entryPoints.web.asDefault=true
  --entryPoints.web.transport.respondingTimeouts.readTimeout=1h
  ${PORT_HTTPS:+--entryPoints.https.address=:$PORT_HTTPS
  --entryPoints.https.asDefault=true
  --entryPoints.https.http.tls=true
  --entryPoints.https.transport.respondingTimeouts.readTimeout=1h}
  --entryPoints.masters.address=127.0.0.1:$PORT_MASTERS
  --providers.file.filename=current.yaml
  --providers.file.watch=false
  --providers.http.endpoint="http://127.0.0.1:$PORT_MASTERS/services?format=traefik"
  --providers.http.pollInterval=500ms
  --providers.http.pollTimeout=2s
  --providers.providersThrottleDuration=100ms
  --serversTransport.forwardingTimeouts.dialTimeout=1500ms
  --ping.manualRouting=true
  --global.checkNewVersion=false
  --global.sendAnonymousUsage=false
files:
  # The HTTP provider takes one URL, so Traefik polls the masters through a local route of its own.
  masters.yaml: |
    {{- if or (env "HAS_CERTIFICATE") (env "CERTIFICATES") }}
    tls:
    {{- end }}
      {{- if env "HAS_CERTIFICATE" }}
      stores:
        default:
          defaultCertificate: {certFile: default.pem, keyFile: default.key}
      {{- end }}
      {{- if env "CERTIFICATES" }}
      certificates:
        {{- range splitList " " (env "CERTIFICATES") }}
        - {certFile: {{ . }}, keyFile: {{ . }} }
        {{- end }}
      {{- end }}
    http:
      routers:
        masters:
          entryPoints: [masters]
          rule: Path(`/services`) && Query(`format`, `traefik`)
          middlewares: [token, next-master]
          service: masters
        # The masters define this middleware, so the health check passes once the routes are loaded.
        loaded:
          entryPoints: [masters]
          rule: Path(`/ping`)
          middlewares: [caprock-retry@http]
          service: ping@internal
      middlewares:
        token:
          headers:
            customRequestHeaders: {Authorization: "Bearer {{ $token }}"}
        next-master:
          retry: {attempts: 3}
      serversTransports:
        masters:
          forwardingTimeouts: {dialTimeout: 1500ms}
          {{- if hasPrefix "https" (env "CAPROCK_DISCOVERY") }}
          rootCAs: ["{{ env "CAPROCK_TOKENS" }}/ca.pem"]
          {{- end }}
      services:
        # After failed polls, Traefik waits longer than a stop_delay before it polls again. So polls
        # must also succeed while no master is ready, as during an election or with slow disks.
        masters:
          failover: {service: ready, fallback: running}
        # Each change of the routes resets the health checks. They must run again before the next
        # poll, or it could fail at a master that is cut off.
        ready:
          loadBalancer:
            healthCheck: {path: /ready, interval: 250ms, timeout: 900ms}
            serversTransport: masters
            servers: &masters
            {{- range splitList " " (env "CAPROCK_DISCOVERY") }}
              - url: {{ splitList "/services" . | first }}
            {{- end }}
        running:
          loadBalancer:
            healthCheck: {path: /health, interval: 1s, timeout: 900ms}
            serversTransport: masters
            servers: *masters
service:
  health: {http: /ping, port: masters, interval: 2s}
  stop_delay: 5s
