# What survives each step of the life cycle. Every start adds a line to a file in each kind of place.
write() {
	compose <<END
services:
  app:
    <<: *box
    image: \${IMAGES}volume
    restart: unless-stopped
    command: &count sh -c "for d in /tmp /owned /data /scratch; do echo >>\$\$d/starts; done; httpd; sleep 1000; exit 1"
    environment: {VERSION: $1}
    expose: [80]
    tmpfs: [/scratch]
    volumes: [${2-}]
  server: {<<: *box, command: *count, expose: [80]}
volumes: {data: {}}
END
}
starts() {
	await "execute $1 pidof sleep"
	execute "$1" sh -c 'grep -c "" /tmp/starts /owned/starts /data/starts /scratch/starts 2>/dev/null'
}

write 1
up
see 'files after up' 'starts app'
see 'owner of a VOLUME' 'execute app stat -c %u:%a /owned'
up
see 'files after up with no change' 'starts app'

execute app sh -c 'touch /scratch/old; rm /seed/file; killall sleep'
await 'execute app test ! -e /scratch/old'
see 'files after a crash' 'starts app'
can 'a deleted file of the image after a crash' 'execute app test -e /seed/file'

control restart
see 'files after restart' 'starts app'
see 'files of a server without a VOLUME after restart' 'starts server'
control stop
can 'exec after stop' 'execute app true'
control start
see 'files after stop and start' 'starts app'

write 2
up
see 'files after a change' 'starts app'
see 'files of a service that did not change' 'starts server'

write 2 data:/data
up
see 'adding the first volume' 'starts app'

down
up
see 'files after down and up' 'starts app; starts server'

write 2
can 'removing the last volume' up
see 'files after removing the last volume' 'starts app'
