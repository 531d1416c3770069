# WordPress behind its own nginx, which knows only the site's name.
name: blog
x-service: &service {restart: always, deploy: {update_config: {monitor: 1s}}}
services:
  proxy:
    <<: *service
    image: $REGISTRY/nginx:1
    ports: ["80:80", "443:443"]
    volumes: ["./nginx.conf:/etc/nginx/conf.d/default.conf:ro", "./site.pem:/etc/site.pem:ro"]
    depends_on: [app]
  app:
    <<: *service
    image: $REGISTRY/app:1
    environment: {WORDPRESS_DB_HOST: db, WORDPRESS_DB_NAME: blog, WORDPRESS_DB_USER: blog, WORDPRESS_DB_PASSWORD: secret}
    healthcheck: {test: "netstat -ltn | grep -q :80", start_period: 10m}
    depends_on: {db: {condition: service_healthy}}
  db:
    <<: *service
    image: $REGISTRY/db:1
    environment: {MARIADB_DATABASE: blog, MARIADB_USER: blog, MARIADB_PASSWORD: secret}
    volumes: ["db:/var/lib/mysql"]
    healthcheck: {test: "netstat -ltn | grep -q :3306", start_period: 10m}
volumes:
  db:
