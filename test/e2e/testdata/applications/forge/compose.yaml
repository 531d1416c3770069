# Gitea with PostgreSQL.
services:
  server:
    image: localhost/gitea
    restart: always
    environment:
      - GITEA__database__DB_TYPE=postgres
      - GITEA__database__HOST=db:5432
      - GITEA__database__NAME=postgres
      - GITEA__database__USER=postgres
      - GITEA__security__INSTALL_LOCK=true
      - GITEA__server__ROOT_URL=http://forge.test/
      - RELEASE=$RELEASE_server
    volumes:
      - ./gitea:/data
    depends_on:
      db:
        condition: service_healthy
    x-colloid:
      ingress: forge.test port=3000 tls=none
  db:
    image: localhost/postgres
    restart: always
    environment: [RELEASE=$RELEASE_db]
    volumes:
      - db:/var/lib/postgresql
    healthcheck:
      test: pg_isready -h 127.0.0.1
      interval: 5s
      start_period: 2m
volumes:
  db:
