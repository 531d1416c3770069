# Commands that select services, and a service with many names.
many() { for name in uploads thumbnails cache plugins themes sessions exports backups certificates search; do printf "$1, " $name $name; done; }
write() {
	compose <<END
services:
  db: {<<: *box, command: httpd -f -h /www, healthcheck: {test: pidof httpd, interval: 1s}}
  app: {<<: *box, depends_on: {db: {condition: service_healthy}}, environment: {VERSION: $1}}
  other: {<<: *box, scale: 1, environment: {VERSION: $1}}
  tool: {<<: *box, image: "\${IMAGES}entry", profiles: [tools]}
  ${2-}
volumes: {$(many 'application-%s: {}%.0s')}
networks: {frontend-network: {}, backend-network: {}, monitoring-network: {}, database-network: {}}
END
}

write 1
see 'run starts the dependencies' 'run app sh -c "for i in 1 2 3 4 5; do wget -qO- http://db && break; sleep 1; done"'
can 'run starts no other service' '! execute other true && ! execute app true'
see 'run of a service in a profile' 'run tool argument'
see 'run with input, a variable, a user and an exit code' \
	'echo input | run --no-deps -e NAME=value -u app app sh -c "cat; echo \$NAME; id -u; exit 5"; echo $?'

write 1 "large: {<<: *box, volumes: [$(many 'application-%s:/var/lib/%s')], depends_on: [db, app, other],
    networks: [frontend-network, backend-network, monitoring-network, database-network]}"
up
see 'many volumes, networks and dependencies' 'execute large ls /var/lib'
can 'up leaves out a profile' '! logs tool | grep entry'

write 2
up app
see 'up of one service' 'execute app sh -c "echo \$VERSION"; execute other sh -c "echo \$VERSION"'
can 'a removed service keeps running' 'execute large true'
up --remove-orphans
can 'up with --remove-orphans' 'await "! execute large true"'

control scale db=2
can 'scale' 'await "execute app wget -qO- http://commands-db-2"'

write 2 'broken: {<<: *box, command: "false"}
  blocked: {<<: *box, depends_on: {broken: {condition: service_completed_successfully}}}'
can 'run with a dependency that fails' 'run blocked true || run blocked true'
