api() { web -H 'X-API-Key: secret' "$site/rest/$@"; }
identity() { api system/status | grep myID; }

setup() { identity >identity; }
visit() { identity | cmp - identity; }
write() { api config/folders -d "{\"id\": \"folder-$1.\", \"path\": \"/var/syncthing/$1\", \"paused\": true}"; }

verify() {
	visit && api config/folders >folders || return
	for n; do grep -qF "folder-$n." folders || lost "$n" || return; done
}
