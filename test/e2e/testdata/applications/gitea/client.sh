api() { web -u anna:secret-password -H 'Content-Type: application/json' "$site/api/v1/$@"; }
git() { command git -c "http.curloptResolve=gitea.test:80:$edge" -c user.name=Anna -c user.email=anna@example.com "$@"; }
remote=http://anna:secret-password@gitea.test/anna/notes.git

setup() {
	colloid exec -u app -e HOME=/data/git server -- gitea admin user create --admin --username anna \
		--password secret-password --email anna@example.com --must-change-password=false &&
		api user/repos -d '{"name": "notes"}' &&
		git init -q -b main clone
}
visit() { web "$site/anna/notes" | grep -q notes; }

write() {
	git -C clone commit -q --allow-empty -m "note $1" &&
		git -C clone push -q "$remote" "HEAD:refs/heads/note-$1" &&
		api repos/anna/notes/issues -d "{\"title\": \"issue-$1.\"}"
}

verify() {
	rm -rf copy issues
	git clone -q --mirror "$remote" copy && git -C copy fsck || return
	for page in $(seq $(($# / 25 + 2))); do api "repos/anna/notes/issues?limit=50&page=$page" >>issues || return; done
	for n; do git -C copy rev-parse -q --verify "note-$n" >/dev/null && grep -qF "issue-$n." issues || lost "$n" || return; done
}
