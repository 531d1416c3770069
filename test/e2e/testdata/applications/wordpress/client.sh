write() {
	if [ "$1" = 1 ]; then
		web "$site/wp-admin/install.php?step=2" -d weblog_title=Blog -d user_name=anna -d admin_email=anna@example.com \
			-d admin_password=secret -d admin_password2=secret | grep Success || return
	fi

	echo "upload $1" >"file$1.txt"
	nonce=$(web "$site/wp-login.php" -d log=anna -d pwd=secret -d 'redirect_to=/wp-admin/admin-ajax.php?action=rest-nonce') &&
		web -H "X-WP-Nonce: $nonce" "$site/?rest_route=/wp/v2/media" -F "file=@file$1.txt" >"media$1" &&
		web -H "X-WP-Nonce: $nonce" "$site/?rest_route=/wp/v2/posts" -d status=publish -d "title=post$1" || return

	# PHP does not sync an upload, so it would not survive a loss of power under Docker either.
	[ "$1" = 3 ] || colloid exec wordpress-web -- sync -f /var/www/html
}

verify() {
	web "$site/?rest_route=/wp/v2/posts" | grep -o "post$1" &&
		web "$(sed -n 's/\\//g; s/.*"source_url":"\([^"]*\)".*/\1/p' "media$1")" | grep "upload $1"
}
