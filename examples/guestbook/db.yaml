# yaml-language-server: $schema=../../docs/reference/job.schema.json
name: db
command: exec python3 guestbook.py db
workspace: app
named_ports: {http: auto}
secrets: {DB_PASSWORD: db-password}
volumes:
  - {name: data, path: data, size: 100MB}
service:
  health: {http: /, interval: 500ms}
  min_healthy_time: 1s
