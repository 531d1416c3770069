services:
  db:
    image: ${IMAGES}mariadb
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: secret
      RELEASE: $RELEASE
    volumes:
      - data:/var/lib/mysql
    healthcheck:
      test: mariadb -h 127.0.0.1 -u blog -psecret -e 'SELECT 1'
      interval: 5s
      start_period: 2m
  web:
    image: ${IMAGES}wordpress
    restart: always
    stop_signal: SIGINT
    depends_on:
      db:
        condition: service_healthy
    ports:
      - 8080:80
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: secret
      RELEASE: $RELEASE
    volumes:
      - html:/var/www/html
volumes:
  data:
  html:
