# A visit counter: nginx, an application, a migration job, PostgreSQL and Redis.
#
#     colloid up -f examples/stack/compose.yaml --set DB_PASSWORD=... --wait
name: stack

x-application: &application
  # The PostgreSQL image has Perl and psql, so the example needs no build.
  image: ${APP_IMAGE:-docker.io/library/postgres:17}
  user: nobody
  volumes:
    - ./app:/app:ro
  # The image declares a volume here, which only the database needs.
  tmpfs: /var/lib/postgresql/data

x-environment: &environment
  RELEASE: ${RELEASE:-1}
  PGHOST: db
  PGUSER: postgres
  PGPASSWORD: ${DB_PASSWORD:?choose a database password}
  PGCONNECT_TIMEOUT: 2

services:
  web:
    image: ${REGISTRY:-docker.io/library}/nginx:1.27
    ports:
      - "8080:80"
    volumes:
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
    depends_on:
      app:
        condition: service_healthy
    deploy:
      mode: global

  app:
    <<: *application
    command: perl /app/server.pl
    environment:
      <<: *environment
      PGDATABASE: ${DATABASE:-postgres}
    expose:
      - 8000
    depends_on:
      migrate:
        condition: service_completed_successfully
      cache:
        condition: service_healthy
    deploy:
      replicas: 2
      update_config:
        failure_action: rollback

  migrate:
    <<: *application
    command: psql --set ON_ERROR_STOP=1 --file /app/schema.sql
    environment: *environment
    restart: on-failure
    depends_on:
      db:
        condition: service_healthy

  db:
    image: ${REGISTRY:-docker.io/library}/postgres:17
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes:
      - db:/var/lib/postgresql/data
    healthcheck:
      test: pg_isready --host 127.0.0.1 --username postgres
      interval: 5s

  cache:
    image: ${REGISTRY:-docker.io/library}/redis:7
    expose:
      - 6379
    volumes:
      - cache:/data

volumes:
  db:
  cache:
