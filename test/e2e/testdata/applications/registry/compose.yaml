services:
  proxy:
    image: ${IMAGES}nginx
    restart: always
    ports:
      - 8080:80
    volumes:
      - ./nginx:/etc/nginx/conf.d:ro
    environment:
      RELEASE: $RELEASE
  registry:
    image: ${IMAGES}registry
    restart: always
    depends_on:
      - cache
    environment:
      REGISTRY_STORAGE_CACHE_BLOBDESCRIPTOR: redis
      REGISTRY_REDIS_ADDR: cache:6379
      RELEASE: $RELEASE
    volumes:
      - ./data:/var/lib/registry
  cache:
    image: ${IMAGES}redis
    restart: always
