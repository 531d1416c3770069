services:
  broker:
    image: localhost/mosquitto
    restart: unless-stopped
    environment:
      - RELEASE
    ports:
      - 1883:1883
    volumes:
      - ./config:/mosquitto/config:ro
      - data:/mosquitto/data

volumes:
  data:
