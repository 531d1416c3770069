# Keys that Colloid refuses or warns of. Docker Compose only validates these files.
key() { # CASE KEYS [TOP-LEVEL]
	printf 'services:\n  app: {image: box, %s}\n  db: {image: box}\n%s\n' "$2" "${3-}" >compose.yaml
	see "$1" check
}
touch labels Dockerfile

key 'privileged' 'privileged: true'
key 'pid host' 'pid: host'
key 'ipc host' 'ipc: host'
key 'userns_mode' 'userns_mode: host'
key 'security_opt seccomp' 'security_opt: ["seccomp:unconfined"]'
key 'the Docker socket' 'volumes: ["/var/run/docker.sock:/var/run/docker.sock"]'
key 'gpus' 'gpus: all'
key 'static address' 'networks: {default: {ipv4_address: 10.5.0.2}}'
key 'network_mode service' 'network_mode: "service:db"'
key 'external_links' 'external_links: [other]'
key 'cap_add NET_ADMIN' 'cap_add: [NET_ADMIN]'
key 'user above 65535' 'user: "1000660000"'
key 'volume subpath' 'volumes: [{type: volume, source: data, target: /data, volume: {subpath: sub}}]' 'volumes: {data: {}}'
key 'volume driver_opts' 'volumes: ["data:/data"]' 'volumes: {data: {driver_opts: {type: nfs}}}'
key 'replicas that share a volume' 'scale: 2, volumes: ["data:/data"]' 'volumes: {data: {}}'
key 'post_start and pre_stop' 'post_start: [{command: "true"}]'
key 'storage_opt' 'storage_opt: {size: 1G}'
key 'a range of host ports for one port' 'ports: ["8000-8010:80"]'

key 'build' 'build: .'
key 'labels and annotations' 'labels: {a: b}, label_file: labels, annotations: {a: b}, deploy: {labels: {a: b}}'
key 'labels of volumes, networks and secrets' \
	'volumes: [{type: volume, source: data, target: /data, volume: {labels: {a: b}}}], networks: [net], secrets: [key]' \
	'volumes: {data: {labels: {a: b}}}
networks: {net: {labels: {a: b}}}
secrets: {key: {file: labels, name: other, labels: {a: b}}}'
key 'tty, stdin_open and attach' 'tty: true, stdin_open: true, attach: false'
key 'logging' 'logging: {driver: json-file}'
key 'develop' 'develop: {watch: [{path: ., action: rebuild}]}'
key 'pull_policy daily' 'pull_policy: daily'
key 'pull_refresh_after' 'pull_policy: missing, pull_refresh_after: 1h'
key 'swap' 'mem_limit: 64m, memswap_limit: 128m, mem_swappiness: 10'
key 'cpu_shares' 'cpu_shares: 512'
key 'depends_on with restart' 'depends_on: {db: {condition: service_started, restart: true}}'
key 'start_interval' 'healthcheck: {test: "true", start_period: 1m, start_interval: 1s}'
key 'host-gateway' 'extra_hosts: ["host.docker.internal:host-gateway"]'
key 'settings for nginx-proxy, Traefik or Caddy' 'expose: [80], environment: {VIRTUAL_HOST: shop.example}'
key 'restart with a limit' 'restart: "on-failure:3"'
key 'restart_policy with a limit' 'deploy: {restart_policy: {max_attempts: 3, delay: 1s, window: 1s}}'
key 'rollback_config' 'deploy: {rollback_config: {parallelism: 1}}'
key 'a random host port' 'ports: ["80"]'
key 'ipam' 'networks: [net]' 'networks: {net: {ipam: {config: [{subnet: 10.5.0.0/24}]}}}'
key 'external volume' 'volumes: ["data:/data"]' 'volumes: {data: {external: true}}'
key 'a directory of the host' 'volumes: ["/srv/media:/media"]' 'x-colloid: {host: {host1: [/srv]}}'
key 'an absolute path without a meaning' 'volumes: ["/srv/media:/media"]'

key 'placement is accepted' 'deploy: {placement: {constraints: [node.labels.zone==a], max_replicas_per_node: 1}}'
key 'enable_ipv6 is accepted' 'networks: [net]' 'networks: {net: {enable_ipv6: true}}'
key 'pull_policy always is accepted' 'pull_policy: always'
key 'pull_policy never is accepted' 'pull_policy: never'
key 'driver overlay is accepted' 'networks: [net]' 'networks: {net: {driver: overlay}}'
