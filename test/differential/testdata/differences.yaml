# The cases in which Colloid differs from Docker; see the type Difference. `make docs` puts them into the reference.

update of a server:
  result: intended
  colloid: server2-start server1-stop
  text: "The new container starts first, so that no request is lost. `order: stop-first` changes that"
exit 1 without restart, with a port:
  result: intended
  colloid: "2"
  text: 'A service that fails is restarted if it has a port, a route or a dependant, or has worked before, unless it has `restart: "no"`'
up repeats an unchanged service that has completed:
  result: intended
  colloid: "no"
  text: It runs again when it changes, when `up` names it, and with `colloid restart`
service_healthy of a service that is unchecked, with required true:
  result: intended
  colloid: "yes"
  text: Without a health check, a service is healthy once it is ready
service_healthy of a service that is finished, with required true:
  result: intended
  colloid: "yes"
  text: A service that has exited with code 0 meets every condition

default capabilities:
  result: unforeseen
  colloid: "CapEff: 00000000a80405fb"
  text: "`NET_RAW` is missing, so that no container can forge packets"
set-user-ID programs:
  result: unforeseen
  colloid: "NoNewPrivs: 1"
  text: They gain no privileges, so `sudo` fails
user IDs above 65535:
  result: unforeseen
  colloid: "no"
  text: The container's user namespace has no such IDs
/sys/class/net:
  result: unforeseen
  colloid: "no"
  text: It is missing, because the container does not own its network namespace. Read `/proc/net`
addresses of a service with two replicas:
  result: unforeseen
  colloid: "1"
  text: A name has one address, which survives failovers and balances connections. `shop-web-2` names one replica
reverse lookup of a peer:
  result: unforeseen
  colloid: "no"
  text: Addresses have no names
interfaces of a service in two networks:
  result: unforeseen
  colloid: "1"
  text: One interface reaches all of a service's networks

writing to a mounted file:
  result: announced
  colloid: "no"
  text: "IS READ-ONLY; add :ro to confirm"
  spares: The write fails
writable directory that does not exist:
  result: announced
  colloid: index.html
  text: If the directory is missing, the volume is filled from the image
  spares: There is no data yet
a VOLUME after down and up:
  result: intended
  colloid: service
  text: &keptVolume "`down` deletes no data, so the next container finds its anonymous volumes again. `up` refuses a new image whose files they would hide"
files after down and up:
  result: intended
  colloid: /tmp/starts:1 /owned/starts:7 /data/starts:2 /scratch/starts:1 /tmp/starts:1 /owned/starts:1
  text: *keptVolume
files after removing the last volume:
  result: intended
  colloid: /tmp/starts:1 /owned/starts:8 /scratch/starts:1
  text: *keptVolume
an anonymous volume after down and up:
  result: intended
  colloid: service
  text: *keptVolume

privileged:
  result: refused
  text: "not supported; remove `privileged: true`, and list the devices that the service uses under `devices`; or run a program that needs the host's privileges as a native `process` workload"
pid host:
  result: refused
  text: "not supported; remove it, or run a program that needs the host's privileges as a native `process` workload"
ipc host:
  result: refused
  text: "not supported; remove it, or run a program that needs the host's privileges as a native `process` workload"
userns_mode:
  result: refused
  text: "not supported; remove it, or run a program that needs the host's privileges as a native `process` workload"
security_opt seccomp:
  result: announced
  text: "seccomp:unconfined is dropped, because Colloid never grants it; the service fails if it really needs that"
the Docker socket:
  result: refused
  text: "there is no Docker socket; remove `/var/run/docker.sock:/var/run/docker.sock` if the service works without it. Colloid has `ingress` for routes, `schedule` for jobs, `pull` for updates, and a web console"
gpus:
  result: refused
  text: "not supported; list the device's path under `devices`, and grant it in host policy"
static address:
  result: refused
  text: "not supported; use the service's name, which has a stable address"
network_mode service:
  result: refused
  text: "not supported; use host or none, or remove it and reach other services by name"
external_links:
  result: refused
  text: "not supported; join the other service's network with `external: true`"
volume driver_opts:
  result: refused
  text: "not supported; remove it for a replicated volume; for NFS or SMB, mount the share on the hosts, and give the service that path"
replicas that share a volume:
  result: refused
  text: "replicas cannot share the volume data; run one replica, or set replicas under x-colloid to give each its own volume"
post_start and pre_stop:
  result: refused
  text: "not supported; run the command from the entrypoint"
storage_opt:
  result: refused
  text: "not supported; set disk under x-colloid"
a range of host ports for one port:
  result: refused
  text: "a host port cannot be picked from 8000-8010; choose one port"
build:
  result: announced
  text: "the image box is built by `colloid up`, `colloid build` or --build, but not by a plain `colloid apply`"
labels and annotations:
  result: announced
  text: "has no effect: Colloid does not store labels"
labels of volumes, networks and secrets:
  result: announced
  text: "has no effect: Colloid does not store labels"
tty, stdin_open and attach:
  result: announced
  text: "has no effect: containers run detached; use `colloid exec` for a terminal"
logging:
  result: announced
  text: "has no effect: only the drivers none and journald apply; logs are rotated on each host and read with `colloid logs`"
develop:
  result: announced
  text: "has no effect: apply the file again after a change"
pull_policy daily:
  result: announced
  text: "has no effect: a tag is resolved when it is first applied, and again only with --pull or pull_policy: always"
pull_refresh_after:
  result: announced
  text: "has no effect: a tag is resolved when it is first applied, and again only with --pull or pull_policy: always"
cpu_shares:
  result: announced
  text: "has no effect: set `cpus` to limit a service, or `deploy.resources.reservations` to reserve capacity for it"
depends_on with restart:
  result: announced
  text: "has no effect: a service keeps its address when it is updated, so its clients are not restarted"
start_interval:
  result: announced
  text: "has no effect: a service that is starting is checked several times a second at first, and then less often"
host-gateway:
  result: announced
  text: "host-gateway is whichever host runs the service, and a program there is reachable only after `colloid cluster policy add runnerd 'allow_host_port PORT'`"
settings for nginx-proxy, Traefik or Caddy:
  result: announced
  text: 'no proxy reads this, so the service has no URL; add `x-colloid: {ingress: ["shop.example"]}`'
restart_policy with a limit:
  result: announced
  text: "has no effect: restarts continue with increasing delays"
rollback_config:
  result: announced
  text: "has no effect: a rollback follows the update_config of the revision that it restores"
a random host port:
  result: announced
  text: "80 gets no random host port; write HOST:80 to reach it from outside the cluster"
ipam:
  result: announced
  text: "has no effect: addresses come from the range in bpfd.policy"
a directory of the host:
  result: announced
  text: "/srv/media stays on host1, so the service cannot fail over, and Colloid does not back up these files"
user above 65535:
  result: refused
  text: "user has an ID above 65535, which does not exist in a container; remove it"
an absolute path without a meaning:
  result: refused
  text: "Colloid cannot tell where these paths are: /srv/media"
cap_add NET_ADMIN:
  result: refused
  text: "containers cannot change their network or send raw packets; remove `- NET_ADMIN` if the service works without that, and run a VPN, firewall or DHCP server on the host"
swap:
  result: announced
  text: "has no effect: a service with a memory limit gets no swap"
a mounted file keeps its time:
  result: announced
  colloid: "no"
  text: "Copies do not keep their modification times"
  spares: Only the time differs
cap_add SYS_ADMIN:
  result: announced
  colloid: "no"
  text: "SYS_ADMIN is dropped, because Colloid never grants it"
  spares: The call fails
mode of a tmpfs over a directory of the image:
  result: announced
  colloid: "0:1777 0:1777"
  text: "has mode 1777, even if the image has another mode there"
  spares: A tmpfs begins empty
writing with volumes_from ro:
  result: announced
  colloid: "no"
  text: "are read-only, although some versions of Docker Compose ignore :ro in volumes_from"
  spares: The write fails
creating a device node:
  result: announced
  colloid: "no"
  text: "a container cannot create device nodes. List the device under `devices`"
  spares: The call fails
the host name is in /etc/hosts without a network:
  result: announced
  colloid: "yes"
  text: "its own host name resolves to 127.0.1.1"
  spares: Only a name differs
a script that resets a data directory:
  result: intended
  colloid: exit 1
  text: A live directory can be emptied, but not removed, so `rm -r` fails
logs after down:
  result: intended
  colloid: "yes"
  text: "The project stays in the cluster, and shows its last logs until the next `up`"
line 14, down --remove-orphans --volumes:
  result: refused
  colloid: "exit 2 [db proxy web] extra"
  text: "To confirm without a terminal, use --yes"
line 35, --profile=setup down -v:
  result: refused
  colloid: "exit 2 [db proxy web]"
  text: "To confirm without a terminal, use --yes"
line 54, down -v --rmi all --remove-orphans:
  result: refused
  colloid: "exit 2 [db proxy web] extra"
  text: "To confirm without a terminal, use --yes"
line 95, run --rm --no-deps -v data:/data -v $PWD:/backup web true:
  result: refused
  colloid: "exit 2 [db proxy web]"
  text: "The container may run on another host"
run after an edit of a dependency:
  result: announced
  colloid: "1"
  text: "keeps its deployed version, which differs from the Compose file"
  spares: The dependency keeps its settings, and its data is current
run repeats a completed dependency:
  result: announced
  colloid: "1"
  text: "does not run again once it has completed"
  spares: The job has run on this data
start of a named service after down:
  result: announced
  colloid: "db"
  text: "this command replaces the containers that `colloid down` has removed"
  spares: Only the set of running services differs
restart of a service whose dependency is stopped:
  result: refused
  colloid: "no"
  text: "it would wait for maintenance-db, which is stopped"
ps -q changes with the container:
  result: intended
  colloid: "no"
  text: "It prints the replica's name, which stays. `ps -o json` has the `digest` of the container's version"

analytics, restore:
  result: refused
  colloid: exit 2 analytics
  text: To delete its current data
monitor, restore:
  result: refused
  colloid: exit 1 monitor v2 before after
  text: Read-only file system
photos, restore:
  result: refused
  colloid: exit 2 database server v2 before after lost
  text: has moved to Colloid, and its volumes exist twice
