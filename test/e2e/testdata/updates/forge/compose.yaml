# Gitea with SQLite, behind a route.
name: forge
services:
  app:
    image: $REGISTRY/app:1
    restart: always
    environment:
      GITEA__database__DB_TYPE: sqlite3
      GITEA__security__INSTALL_LOCK: "true"
      GITEA__security__PASSWORD_HASH_ALGO: pbkdf2_v1
      GITEA__server__ROOT_URL: http://forge.test/
    volumes: ["data:/data"]
    healthcheck: {test: "netstat -ltn | grep -q :3000", start_period: 10m}
    deploy: {update_config: {monitor: 1s}}
    x-colloid: {ingress: forge.test port=3000 tls=none}
volumes:
  data:
