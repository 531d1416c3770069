setup() {
	web "$site/wp-admin/install.php?step=2" -d weblog_title=Notebook -d user_name=anna -d admin_email=anna@example.com \
		-d admin_password=secret -d admin_password2=secret | grep Success &&
		web -c cookies "$site/wp-login.php" -d log=anna -d pwd=secret -d 'redirect_to=/wp-admin/admin-ajax.php?action=rest-nonce' >nonce
}
visit() { web "$site/?feed=rss2" | grep Notebook; }

write() { web -b cookies -H "X-WP-Nonce: $(cat nonce)" "$site/?rest_route=/wp/v2/posts" -d status=publish -d "title=post-$1."; }

verify() {
	colloid exec db -- mariadb -h 127.0.0.1 -u blog -psecret blog -e "SELECT post_title FROM wp_posts WHERE post_type = 'post'" >posts || return
	for n; do grep -qF "post-$n." posts || lost "$n" || return; done
	distinct posts
}
