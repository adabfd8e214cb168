# Runs HAProxy on every agent and forwards port 31990 to the service `web`. Replace the addresses
# of the name servers with your masters' --dns-listen. See docs/guides/routing.md.
name: haproxy
every_agent: true
# For HTTPS, add a port named https, and a secret file in certs/ for each certificate.
named_ports: {http: 31990}
command: exec haproxy -db -f haproxy.cfg
stop_signal: SIGUSR1
stop_grace: 15s
files:
  haproxy.cfg: |
    global
      maxconn 2000

    resolvers caprock
      nameserver m1 tcp@10.0.0.1:8600
      nameserver m2 tcp@10.0.0.2:8600
      nameserver m3 tcp@10.0.0.3:8600
      accepted_payload_size 65535
      timeout resolve 500ms
      timeout retry 500ms
      # Forget a service without ready instances long before another task can get their ports.
      hold nx 2s
      # Keep the known instances while no master has a current answer.
      hold timeout 1h
      hold refused 1h
      hold other 1h

    defaults
      mode http
      # A machine without power does not refuse connections, so try another instance soon.
      timeout connect 1500ms
      retries 3
      option redispatch 1
      timeout http-request 10s
      timeout http-keep-alive 1m
      # WebSockets, event streams and gRPC streams may be quiet for this long.
      timeout client 1h
      timeout server 1h
      timeout client-fin 30s
      # TCP finds dead peers much sooner than that.
      option tcpka
      clitcpka-idle 1m
      srvtcpka-idle 10s
      srvtcpka-intvl 5s
      default-server resolvers caprock resolve-opts allow-dup-ip init-addr none tcp-ut 30s

    listen web
      bind ":${PORT_HTTP}"
      .if defined(PORT_HTTPS)
        bind ":${PORT_HTTPS}" ssl crt certs alpn h2,http/1.1
      .endif
      option forwardfor
      http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]
      # For a service of the team shop: _http._web._tcp.shop.jobs.caprock
      server-template web 20 _http._web._tcp.jobs.caprock
service:
  health: {tcp: true, interval: 2s}
  stop_delay: 5s
