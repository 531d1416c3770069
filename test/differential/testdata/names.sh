# Names, the resolver, networks and ports.
compose <<'END'
name: names
x-server: &server
  <<: *box
  command: sh -c "hostname >/www/name; exec httpd -f -h /www"
services:
  web:
    <<: *server
    ports: ["18080:80", "127.0.0.1:18081:80", {target: 80, published: "18082", mode: host}]
    networks: {default: {aliases: [www.example.org], priority: 1}, back: {}}
  db:
    <<: *server
    container_name: The_Database
    hostname: primary
    expose: [80]
    networks: [back]
  pool:
    <<: *server
    deploy: {mode: replicated, replicas: 2, endpoint_mode: vip, update_config: {monitor: 1s}}
  client:
    <<: *box
    links: ["web:linked"]
    extra_hosts: ["fixed:192.0.2.7", "host.docker.internal:host-gateway"]
  custom: {<<: *box, dns: [192.0.2.53], dns_search: [example.net], dns_opt: ["attempts:1"]}
  alone: {<<: *box, network_mode: none}
  bridged: {<<: *server, network_mode: bridge, ports: ["18083:80"]}
  host: {<<: *box, network_mode: host, command: "httpd -f -p 127.0.0.1:18084 -h /www"}
networks: {back: {internal: true, driver: bridge, attachable: true}}
END
up

inside client <<'END'
get() { timeout 20 wget -qO- "http://$1"; }
lookup() { nslookup -type=a "$@" | awk '/^Name/ {found = 1} found && /^Address/ {print $2}'; }
await 'get web && get pool'
see 'service name' 'get web'
see 'service name in upper case' 'get WEB'
see 'network alias' 'get www.example.org'
see 'links' 'get linked'
see 'container name such as shop-web-1' 'get names-web-1'
see 'service name with its network' 'get web.names_default'
see 'host name of a peer' 'get $(get web/name)'
can 'each replica has a name' 'await "get names-pool-1 && get names-pool-2" && test $(get names-pool-1/name) != $(get names-pool-2/name)'
see 'addresses of a service with two replicas' 'lookup pool. | wc -l'
can 'resolver 127.0.0.11' 'lookup web. 127.0.0.11 | grep .'
can 'resolver 127.0.0.11 over TCP' 'printf "\0\25\0\1\1\0\0\1\0\0\0\0\0\0\3web\0\0\1\0\1" | nc 127.0.0.11 53 | grep -q web'
can 'reverse lookup of a peer' 'timeout 2 nslookup $(lookup web.) | grep "name = "'
can 'a service in another network' 'timeout 2 wget -qO- http://db'
can 'own name is the own address' 'ip address | grep -w $(lookup client.)'
see 'extra_hosts' 'grep fixed /etc/hosts'
see 'extra_hosts with host-gateway' 'await "get host.docker.internal:18080"; get host.docker.internal:18080'
END

inside web <<'END'
await 'timeout 5 wget -qO- http://db'
see 'container_name' 'wget -qO- http://The_Database'
see 'hostname as a name' 'wget -qO- http://primary'
see 'interfaces of a service in two networks' 'grep -c eth /proc/net/dev'
END

inside custom <<'END'
see 'service name with dns' 'await "wget -qO- http://web."; wget -qO- http://web.'
can 'dns_search' 'grep "^search.* example.net" /etc/resolv.conf'
can 'dns_opt' 'grep "^options.* attempts:1" /etc/resolv.conf'
END

get() { await "curl -fm 5 127.0.0.1:$1" && curl -s "127.0.0.1:$1"; }
see 'ports' 'get 18080'
see 'ports with an address' 'get 18081'
see 'ports with mode host' 'get 18082'
see 'network_mode bridge' 'get 18083'
see 'network_mode host' 'get 18084'
see 'network_mode none' 'execute alone grep -c eth /proc/net/dev'
