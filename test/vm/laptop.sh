# Acts as an operator's laptop towards three fresh VMs that accept the key $1/id. It needs Buildah and curl, and takes
# the packages from the VMs' disk image $2.
work=$1 packages=$1/laptop/packages
mkdir -p "$work/laptop/bin" "$work/laptop/app/www" "$packages"
debugfs -R "rdump /root/v1 /root/v2 $packages" "$2" 2>/dev/null
cd "$work/laptop"
dpkg-deb -x "$packages"/v1/colloid_*.deb client
# ssh ignores $HOME, so a wrapper names the configuration.
printf '#!/bin/sh\nexec %s -F %s/ssh_config "$@"\n' "$(command -v ssh)" "$PWD" >bin/ssh
chmod +x bin/ssh
for n in 1 2 3; do printf 'Host host%s\nHostName 192.168.77.%s\n' $n $n; done >ssh_config
printf 'Host *\nIdentityFile %s/id\nUserKnownHostsFile %s/known_hosts\nStrictHostKeyChecking accept-new\n' "$work" "$PWD" >>ssh_config
printf '[storage]\ndriver = "vfs"\ngraphroot = "%s/graph"\nrunroot = "%s/run"\n' "$PWD" "$PWD" >storage.conf
export HOME="$PWD" PATH="$PWD/bin:$PWD/client/usr/bin:$PATH" CONTAINERS_STORAGE_CONF="$PWD/storage.conf"
export COLLOID_BUILDER=buildah COLLOID_PACKAGES="$packages/v1"
unset XDG_CONFIG_HOME

cp "$(command -v busybox)" app
cat >app/Dockerfile <<'EOF'
FROM scratch
COPY busybox /bin/
COPY www /www
STOPSIGNAL SIGKILL
CMD ["busybox", "httpd", "-f", "-h", "/www"]
EOF
cat >compose.yaml <<'EOF'
name: site
services:
  web:
    build: app
    deploy: {replicas: 2}
    x-colloid: {ingress: app.example.com port=80 tls=local}
EOF

# deploy TEXT builds and applies a version of the site. Its page must then arrive through host2 and host3.
deploy() {
	echo "$1" >app/www/index.html
	colloid apply -f compose.yaml --build --wait --timeout 20m
	for n in 2 3; do
		tries=0
		until colloid network ingress ca >ca.pem && curl -sS -m 30 --cacert ca.pem --resolve "app.example.com:443:192.168.77.$n" \
			https://app.example.com/ | grep -x "$1"; do
			tries=$((tries + 1))
			[ $tries -lt 60 ]
			sleep 5
		done
	done
}

colloid init root@host1
colloid cells add root@host2 root@host3
deploy first
# The timeout is in real time, and the VMs' clocks run slower.
colloid cells upgrade --packages "$packages/v2" --timeout 12m
"$work/node" 1 off
deploy second
