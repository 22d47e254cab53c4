# A pipeline gives TAG and TOKEN. The agent writes db.env; prod.env is the pipeline's --env-file.
x-common: &common
  restart: always
  stop_grace_period: 2s
  networks: [inner]

services:
  db:
    <<: *common
    image: localhost/web
    user: postgres
    volumes: ["/usr:/usr:ro", "/etc/postgresql:/etc/postgresql:ro", "/var/lib/postgresql:/var/lib/postgresql"]
    stop_signal: SIGINT
    entrypoint: [sh, -c]
    command:
      - >-
        cd /etc/postgresql/*/main && rm -f /var/lib/postgresql/*/main/postmaster.pid &&
        exec /usr/lib/postgresql/*/bin/postgres -c config_file=$$(pwd)/postgresql.conf -c listen_addresses=0.0.0.0
        -c ssl=off -c unix_socket_directories= -c external_pid_file=/tmp/pid -c lc_messages=C

  app:
    <<: *common
    image: localhost/shop:${TAG:-latest}
    command: [python3, /shop.py, "8000", "0.0.0.0"]
    volumes: ["/usr:/usr:ro", "/srv/shop.py:/shop.py:ro", "/uploads"]
    env_file: db.env
    environment:
      TOKEN: ${TOKEN}
      REGION: ${REGION}
    cap_drop: [CHOWN]
    ports: ["8000"]
    depends_on: [db]
    healthcheck: {test: "curl -fs 127.0.0.1:8000", start_period: 10s, interval: 11s, retries: 1}

  proxy:
    <<: *common
    image: localhost/web
    command: [nginx, -g, "daemon off;"]
    volumes: ["/usr:/usr:ro", "./site.conf:/etc/nginx/conf.d/site.conf:ro"]
    ports: ["8088:80"]
    depends_on: [app]

networks:
  inner: {}
