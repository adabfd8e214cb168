# yaml-language-server: $schema=../../docs/reference/job.schema.json
variables:
  environment: staging
  instances: 1
  connections: 20
---
name: db-${{ var.environment }}
command: |
  PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin | tail -n 1)
  test -e "$PGDATA/PG_VERSION" || initdb --username shop --pwfile password --auth scram-sha-256 --locale C || exit
  exec postgres -c config_file=postgresql.conf
mem: 256MB
named_ports: {sql: auto}
stop_signal: SIGINT
volumes:
  - {name: data, path: data, size: 200MB}
env:
  PGDATA: {template: "{{ sandbox }}/data/cluster"}
  PGHOST: {template: "{{ address }}"}
  PGPORT: {template: "{{ port.sql }}"}
files:
  password: {secret: "${{ var.environment }}/db-password"}
  postgresql.conf:
    template: |
      cluster_name = '${{ var.environment }}'
      listen_addresses = '{{ address }}'
      port = {{ port.sql }}
      unix_socket_directories = ''
      hba_file = '{{ sandbox }}/pg_hba.conf'
      max_connections = ${{ var.connections }}
      shared_buffers = 32MB
  pg_hba.conf: |
    host all shop all scram-sha-256
service:
  health: {command: pg_isready --username shop, interval: 1s}
  min_healthy_time: 1s
---
name: web-${{ var.environment }}
command: exec /usr/sbin/nginx -p "$PWD" -c nginx.conf -e stderr
count: ${{ var.instances }}
named_ports: {http: auto, admin: auto}
stop_signal: SIGQUIT
files:
  htpasswd:
    template: |
      admin:{PLAIN}{{ secret.${{ var.environment }}/admin-password }}
  nginx.conf:
    template: |
      daemon off;
      pid nginx.pid;
      events {}
      http {
        access_log off;
        client_body_temp_path temp;
        fastcgi_temp_path temp;
        proxy_temp_path temp;
        scgi_temp_path temp;
        uwsgi_temp_path temp;
        server {
          listen {{ port.http }};
          return 200 "${{ var.environment }} instance {{ index }} serves $uri\n";
        }
        server {
          listen {{ port.admin }};
          auth_basic admin;
          auth_basic_user_file {{ sandbox }}/htpasswd;
          stub_status;
        }
      }
service:
  health: {http: /, interval: 1s}
  min_healthy_time: 1s
