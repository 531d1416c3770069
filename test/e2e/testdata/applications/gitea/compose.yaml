networks:
  gitea:
    external: false

services:
  server:
    image: localhost/gitea
    container_name: gitea
    environment:
      - GITEA__database__DB_TYPE=sqlite3
      - GITEA__security__INSTALL_LOCK=true
      - GITEA__server__ROOT_URL=http://gitea.test/
      - RELEASE
    restart: always
    networks:
      - gitea
    volumes:
      - ./gitea:/data
    ports:
      - "2222:2222"
    x-colloid:
      ingress: gitea.test port=3000 tls=none
