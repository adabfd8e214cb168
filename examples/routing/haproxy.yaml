# Runs HAProxy on every agent and forwards port 31990 to the service `web`. Replace the addresses
# of the name servers with your masters' --dns-listen. See docs/guides/routing.md.
name: haproxy
every_agent: true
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
      # Keep the known instances while no master answers.
      hold timeout 1h
      hold refused 1h
      hold other 1h

    defaults
      mode http
      retries 3
      option redispatch 1
      timeout connect 2s
      timeout client 1m
      timeout server 1m
      default-server resolvers caprock resolve-opts allow-dup-ip init-addr none

    listen web
      bind ":${PORT_HTTP}"
      # For a service of the team shop: _http._web._tcp.shop.jobs.caprock
      server-template web 20 _http._web._tcp.jobs.caprock
service:
  health: {tcp: true, interval: 2s}
  stop_delay: 5s
