# A broker with its PostgreSQL, for clients on this machine and in other containers: docs/operate/deploy.md. In this directory, run:
#   echo "POSTGRES_PASSWORD=$(openssl rand -hex 16)" >.env
#   docker compose up --wait

name: queen

services:
  queen:
    image: queen-mq
    # That name in a registry would be somebody else's image.
    pull_policy: build
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    environment:
      PG_HOST: postgres
      PG_USER: queen
      PG_PASSWORD: ${POSTGRES_PASSWORD:?put it into the file .env}
      QUEEN_KAFKA: "true"
      # Kafka's clients on this machine use localhost:9092, and containers in this network queen:19092.
      QUEEN_KAFKA_ADVERTISED_ADDR: localhost:9092
      QUEEN_KAFKA_EXTRA_LISTENERS: inside addr=0.0.0.0:19092 advertised=queen:19092
      QUEEN_KAFKA_DEFAULT_PARTITIONS: "8"
    # Without tokens everybody may do everything, so only this machine can connect.
    ports:
      - 127.0.0.1:6632:6632
      - 127.0.0.1:9092:9092
    volumes:
      - queen:/app/data
    depends_on:
      postgres:
        condition: service_healthy
    healthcheck:
      test: [CMD, /app/bin/queen, check, health]
      interval: 5s
    restart: unless-stopped
    # Longer than QUEEN_DRAIN_MS and QUEEN_SHUTDOWN_GRACE_MS together.
    stop_grace_period: 30s
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges:true
      # Docker's own profile forbids io_uring.
      - seccomp=./seccomp.json
    ulimits:
      # The rings of io_uring count as locked memory.
      memlock: 67108864

  postgres:
    image: docker.io/library/postgres:17
    environment:
      POSTGRES_USER: queen
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?put it into the file .env}
    volumes:
      - postgres:/var/lib/postgresql/data
    healthcheck:
      # By TCP, because the server that sets the database up listens only on its socket.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=queen]
      interval: 2s
      retries: 30
    restart: unless-stopped
    shm_size: 256mb

volumes:
  queen:
  postgres:
