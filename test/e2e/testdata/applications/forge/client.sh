api() { web -H "Authorization: token $(cat token)" -H 'Content-Type: application/json' "$site/api/v1/$@"; }
users() { colloid exec -u app -e HOME=/data/git server -- gitea admin user "$@"; }

setup() {
	users create --admin --username anna --password secret-password --email anna@example.com --must-change-password=false &&
		users generate-access-token --username anna --scopes all --raw | tail -n 1 >token &&
		api user/repos -d '{"name": "notes"}'
}
visit() { web "$site/explore/repos" | grep notes; }

write() { api repos/anna/notes/issues -d "{\"title\": \"issue-$1.\"}"; }

verify() {
	colloid exec db -- psql -c 'SELECT name FROM issue' >issues || return
	for n; do grep -qF "issue-$n." issues || lost "$n" || return; done
	distinct issues
}
