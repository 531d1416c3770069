# A service with long lists, and one-off jobs beside it.
many() { for i in $(seq 10 "$1"); do printf '%s, ' "${2//@/$i}"; done; }
write() {
	compose <<END
services:
  db: {<<: *box, command: httpd -f -h /www, healthcheck: {test: pidof httpd, interval: 1s}}
  app: {<<: *box, depends_on: {db: {condition: service_healthy}}, volumes: [${1-}]}
  wide:
    <<: *box
    command: httpd -f -h /www
    volumes: [$(many 69 'application-volume-@:/volumes/number-@')]
    tmpfs: [$(many 29 '/scratch/@')]
    ports: [$(many 49 '"19@0:80"')]
    networks: {$(many 29 'network-@: {}') default: {aliases: [$(many 49 'customer-@.example.org')]}}
volumes: {$(many 69 'application-volume-@: {}') data: {}}
networks: {$(many 29 'network-@: {}')}
END
}

write data:/data
up
see '60 volumes and 20 tmpfs mounts' 'execute wide grep -cE " /(volumes|scratch)/" /proc/mounts'
see '40 ports' 'await "curl -fm 5 127.0.0.1:19490"; curl -s 127.0.0.1:19100 127.0.0.1:19490'
can '40 aliases and 21 networks' 'await "execute app wget -qO- http://customer-49.example.org"'

execute app sh -c 'echo kept >/data/file' </dev/null
write
up
write data:/data
up
see 'mounting a removed volume again' 'execute app cat /data/file'

control stop
see 'run starts stopped dependencies' 'run app sh -c "for i in 1 2 3 4 5; do wget -qO- http://db && break; sleep 1; done"'
can 'run leaves other services stopped' '! execute wide true'

# Only a process with a controlling terminal can open /dev/tty. The FIFO keeps the input open.
export PROBE='test -t 0 && sleep 2 && echo "terminal=$TERM,$(stty size)" >/dev/tty; exit 4'
mkfifo input
inTerminal() { command script -qec "stty rows 31 cols 97; $COMPOSE run --rm app sh -c \"\$PROBE\"" /dev/null <>input; }
see 'run with a terminal' 'inTerminal >screen; echo $?; grep -ao "terminal=[a-z0-9, ]*" screen'
