# A cluster on one machine: three masters, an agent, and a gateway for schedulers.
#   docker load -i target/packages/caprock-0.10.0-image.tar    # script/package image
#   docker compose -f packaging/compose.yaml up -d
#   docker compose -f packaging/compose.yaml exec agent caprock run --name hello --command 'echo hi'
# The web UI is at https://localhost:5050, and schedulers connect to https://localhost:5060. Both
# require the user name and password that this command prints:
#   docker compose -f packaging/compose.yaml exec master-1 cat /run/secrets/credentials

x-cluster: &cluster
  image: caprock:0.10.0
  restart: unless-stopped
  environment: &environment
    # This only forms the cluster. To replace a master, see docs/operating/installing.md.
    CAPROCK_QUORUM: 1=master-1:5050,2=master-2:5050,3=master-3:5050
    CAPROCK_MASTERS: master-1:5050,master-2:5050,master-3:5050
    CAPROCK_TLS: require

x-master: &master
  <<: *cluster
  # 0 selects the ID in the volume, or else the entry of this container in CAPROCK_QUORUM.
  command: [master, --id=0]
  environment:
    <<: *environment
    CAPROCK_JOIN_TOKEN_FILE: /run/secrets/token
    CAPROCK_CREDENTIALS: /run/secrets/credentials
    CAPROCK_ACLS: '{"role_bindings": [{"role": "admin", "principals": ["admin"]}]}'
    CAPROCK_SNAPSHOT_DIR: /var/lib/caprock/snapshots
  depends_on:
    create-secrets: {condition: service_completed_successfully}

x-setup: &setup
  <<: *cluster
  restart: "no"
  user: "0:0"
  entrypoint: [/bin/sh, -ec]

services:
  # Creates the token with which the masters form the cluster, and a password.
  create-secrets:
    <<: *setup
    command:
      - |
        cd /run/secrets
        [ ! -s token ] || exit 0
        umask 077
        { printf 'admin '; head -c 24 /dev/urandom | base64 | tr +/ _-; } >credentials
        caprock token create --new-cluster --ttl 1days >token
        chown 5050 credentials token
    volumes: ["secrets:/run/secrets"]

  master-1:
    <<: *master
    volumes: ["master-1:/var/lib/caprock", "secrets:/run/secrets:ro"]
    ports: ["127.0.0.1:5050:5050"]
  master-2:
    <<: *master
    volumes: ["master-2:/var/lib/caprock", "secrets:/run/secrets:ro"]
  master-3:
    <<: *master
    volumes: ["master-3:/var/lib/caprock", "secrets:/run/secrets:ro"]

  # Logs in with the certificate of a master and creates join tokens for the agent and the gateway.
  create-tokens:
    <<: *setup
    environment:
      <<: *environment
      CAPROCK_IDENTITY: /run/tokens/operator
    command:
      - |
        cd /run/tokens
        umask 077
        timeout 120 sh -c \
          'until caprock login --name admin --data-dir /var/lib/caprock/caprock-master; do sleep 1; done'
        caprock token create --role agent >agent
        caprock token create --role gateway >gateway
        chown 5050 gateway
    volumes: ["master-1:/var/lib/caprock:ro", "tokens:/run/tokens"]
    depends_on: [master-1, master-2, master-3]

  # Stores a token from standard input, with which a master on an empty volume joins. See
  # docs/operating/installing.md.
  admit:
    <<: *setup
    profiles: [admit]
    command:
      - |
        grep ^caprock-member- >/tmp/token || { echo "no token for a master was given" >&2; exit 1; }
        cat /tmp/token >/run/secrets/token
    volumes: ["secrets:/run/secrets"]

  agent:
    <<: *cluster
    environment:
      <<: *environment
      # The login for commands that `docker compose exec` runs in this container.
      CAPROCK_IDENTITY: /run/tokens/operator
      # Count swap against the memory limits of tasks.
      CAPROCK_CGROUPS_LIMIT_SWAP: "true"
    command: [agent, --hostname=agent, --join-token-file=/run/tokens/agent]
    volumes: ["agent:/var/lib/caprock", "tokens:/run/tokens:ro"]
    depends_on: &after-tokens
      create-tokens: {condition: service_completed_successfully}
    # Tasks run as their users, and tasks that are containers need mounts.
    user: "0:0"
    privileged: true

  gateway:
    <<: *cluster
    command: [gateway, --join-token-file=/run/tokens/gateway]
    volumes: ["gateway:/var/lib/caprock", "tokens:/run/tokens:ro"]
    depends_on: *after-tokens
    ports: ["127.0.0.1:5060:5060"]

volumes:
  secrets:
  tokens:
  master-1:
  master-2:
  master-3:
  agent:
  gateway:
