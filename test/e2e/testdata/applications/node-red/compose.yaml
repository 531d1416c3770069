services:
  node-red:
    image: localhost/node-red
    environment:
      - TZ=Europe/Amsterdam
      - RELEASE
    ports:
      - "1880:1880"
    networks:
      - node-red-net
    volumes:
      - node-red-data:/data
    x-colloid:
      ingress: node-red.test tls=none

volumes:
  node-red-data:

networks:
  node-red-net:
