# More behaviours from Podman's issue tracker; see reports.sh.
compose <<'END'
services:
  own:
    <<: *box
    command: env LEAKED=yes sleep 1000
    hostname: first
    environment: {HOSTNAME: 0.0.0.0}
    healthcheck: {}
    volumes: ["sticky:/sticky", "aged:/aged"]
  declared: {<<: *box, image: "${IMAGES}volume"}
  alone: {<<: *box, network_mode: none, hostname: alone}
  named: {<<: *box, container_name: given-name, hostname: machine.example.test, extra_hosts: ["machine.example.test:192.0.2.7"]}
  vector: {<<: *box, healthcheck: {test: [CMD, touch, "/tmp/a b;$$c"], interval: 1s}}
  shell: {<<: *box, user: app, healthcheck: {test: [CMD-SHELL, "false || id -u >/dev/shm/checked"], interval: 1s}}
  moved: {<<: *box, image: "${IMAGES}linked-etc", hostname: moved}
volumes: {sticky: {}, aged: {}}
END
up

inside own <<'END'
can 'exec inherits variables that PID 1 has set' 'env | grep LEAKED' # 5255
see 'HOSTNAME in environment' 'xargs -0n1 </proc/1/environ | grep ^HOSTNAME=; hostname' # 8886
can 'an empty healthcheck' 'true' # 29467
see 'a volume keeps the sticky bit of the image' 'stat -c %a /sticky' # 9914
see 'a volume keeps the times of the image' 'stat -c %Y /aged/file' # 9914
see 'a volume keeps the group and mode of its mount point' 'stat -c %g:%a /aged' # 7988
see 'lines for the host name in /etc/hosts' 'grep -v : /etc/hosts | grep -cw first' # 1745
END

can 'running a program from a VOLUME' 'execute declared sh -c "cp /bin/busybox /owned && /owned/busybox true"' # 4318
can 'the host name is in /etc/hosts without a network' 'execute alone grep -w alone /etc/hosts' # 8095
can 'container_name is in /etc/hosts' 'execute named grep given-name /etc/hosts' # 16108
can 'extra_hosts overrides the host name' 'execute named grep -m1 machine /etc/hosts | grep 192.0.2.7' # 11596
see 'a CMD healthcheck uses no shell' 'await "execute vector ls /tmp | grep a"; execute vector ls /tmp' # 3507
see 'a CMD-SHELL healthcheck with an operator' 'await "execute shell grep . /dev/shm/checked" && echo ran' # 10617
see 'an image whose /etc is a link' 'execute moved cat /etc/hostname' # 12189
