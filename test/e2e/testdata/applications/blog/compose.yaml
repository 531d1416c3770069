# WordPress behind nginx. Like the file in the image's documentation, it has no health check and no depends_on.
services:
  web:
    image: localhost/nginx
    restart: always
    environment: [RELEASE=$RELEASE_web]
    volumes:
      - html:/var/www/html:ro
      - ./nginx.conf:/etc/nginx/conf.d/default.conf:ro
    x-colloid:
      ingress: blog.test port=80 tls=none
  wordpress:
    image: localhost/wordpress
    restart: always
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: blog
      WORDPRESS_DB_USER: blog
      WORDPRESS_DB_PASSWORD: secret
      RELEASE: $RELEASE_wordpress
    volumes:
      - html:/var/www/html
  db:
    image: localhost/mariadb
    restart: always
    environment:
      MARIADB_DATABASE: blog
      MARIADB_USER: blog
      MARIADB_PASSWORD: secret
      RELEASE: $RELEASE_db
    volumes:
      - db:/var/lib/mysql
volumes:
  db:
  html:
